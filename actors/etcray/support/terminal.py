"""Escapes untrusted text for a terminal.

Keys and values are arbitrary bytes. Control sequences in them could clear the screen, change the title,
reverse the text direction or inject input. So they are printed to a terminal as escapes, such as `\\x1B`.
"""

from __future__ import annotations

import re
import sys
from typing import Final, TextIO

_COMMANDS: Final = re.compile(
    r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069\udc80-\udcff]|\r(?!\n)"
)
"""Matches control characters except tabs and line endings, bidirectional controls, and the surrogates that
represent invalid UTF-8."""


def harmless(text: str) -> str:
    """Escape control characters and invalid UTF-8."""
    return _COMMANDS.sub(_written_out, text)


def harmless_json(text: str) -> str:
    """Escape control characters in encoded JSON without changing its value."""
    return _COMMANDS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def say(text: str, file: TextIO | None = None) -> None:
    """Print a line, escaped if the output is a terminal."""
    target = sys.stdout if file is None else file
    print(harmless(text) if target.isatty() else text, file=target)


def _written_out(found: re.Match[str]) -> str:
    code = ord(found[0])
    if code >= 0xDC80:
        code -= 0xDC00
    return f"\\x{code:02X}" if code < 0x100 else f"\\u{code:04X}"
