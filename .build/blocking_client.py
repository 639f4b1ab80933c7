"""Generates the blocking client from the asyncio one, so that their common logic is written once.

    python .build/blocking_client.py        # after an edit of one of SOURCES

The two differ only in how they wait, so text substitution is enough: `await` is removed, and asyncio's
primitives become those of threading. Sockets and background work are written by hand, in `client.sync`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

CLIENT: Final = Path(__file__).parents[1] / "actors" / "etcray" / "client"
SOURCES: Final = (
    *("client", "auth", "caller", "change_feed", "lease", "lock", "login"),
    *(
        "object_base",
        "batching",
        "results",
        "message",
        "queue",
        "synchronization",
        "containers",
        "limiter",
        "cached_view",
        "restore",
    ),
)
"""Modules of `client.aio`. Each becomes the module of the same name in `client.generated`."""

WORDS: Final = (
    # Docstrings: a sentence that applies only to tasks has a line of its own, and is dropped.
    (r'\n *(The|A) tasks? [^"\n]*', ""),
    (r"\b(a|one) task\b", r"\1 thread"),
    (r"\ban asyncio client", "a blocking client"),
    (r"asyncio client", "blocking client"),
    (r"for asyncio\b", "for threads"),
    (r"inside its `async with` block", "after this call returns"),
    # Python's
    (r"\basync (?=def|with|for)", ""),
    (r"\bawait ", ""),
    (r"\bAwaitable\[(\w+(?:\[\w+\])?)\]", r"\1"),
    (r"\bAsyncGenerator\[([\w.\[\]]+), None\]", r"Generator[\1, None, None]"),
    (r"\b__a(?=enter|exit|iter|next)", "__"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\basyncio\.sleep\b", "time.sleep"),
    (r"\basyncio\b", "threading"),
    # Ours
    (r"\bAsync(?=[A-Z])", ""),
    (r"\baio(?=\.(background|channels|keep_alive|watch)\b)", "sync"),
    (r"\baio\b", "generated"),
    (r"\brun_in_thread\b", "run"),
    (r"\bwait_async\b", "wait"),
)
"""Patterns and their replacements, applied in this order."""


def blocking_modules() -> dict[Path, str]:
    """The expected text of each generated module."""
    return {CLIENT / "generated" / f"{name}.py": _blocking(CLIENT / "aio" / f"{name}.py") for name in SOURCES}


def _blocking(source: Path) -> str:
    text = source.read_text()
    for pattern, replacement in WORDS:
        text = re.sub(pattern, replacement, text)
    origin = f"# Made from aio/{source.name} by .build/blocking_client.py: edit that, and run this.\n"
    # Remove the imports that are now unused, and reformat.
    return _ruff(_ruff(origin + text, "check", "--fix-only", "--select=F401,I"), "format")


def _ruff(text: str, *command: str) -> str:
    done = subprocess.run(
        [sys.executable, "-m", "ruff", *command, "--quiet", f"--stdin-filename={CLIENT / 'made.py'}", "-"],
        input=text,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return done.stdout


if __name__ == "__main__":
    for path, text in blocking_modules().items():
        path.write_text(text)
