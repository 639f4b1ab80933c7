"""Text that a terminal shows and does not obey.

Keys and values are anybody's bytes. A terminal takes some of them for commands: they clear the screen, change
the title, turn the direction of writing round, or make it answer as if somebody typed. So on their way to a
terminal they are written as what they are: `\\x1B`.
"""

from __future__ import annotations

import re
import sys
from typing import Final, TextIO

_COMMANDS: Final = re.compile(
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069\udc80-\udcff]|\r(?!\n)"
)
"""Control characters, but for tabs and ends of lines; what turns the direction of writing round; and bytes
that are no UTF-8, as Python keeps them."""


def harmless(text: str) -> str:
    """The text with its commands written out."""
    return _COMMANDS.sub(_written_out, text)


def harmless_json(text: str) -> str:
    """Encoded JSON without commands, and with the same meaning."""
    return _COMMANDS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def say(text: str, file: TextIO | None = None) -> None:
    """Print a line: harmless on a terminal, unchanged anywhere else."""
    target = sys.stdout if file is None else file
    print(harmless(text) if target.isatty() else text, file=target)


def _written_out(found: re.Match[str]) -> str:
    code = ord(found[0])
    if code >= 0xDC80:
        code -= 0xDC00
    return f"\\x{code:02X}" if code < 0x100 else f"\\u{code:04X}"
