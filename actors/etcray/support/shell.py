"""Writes the words of commands that etcray prints, so that they can be pasted into any POSIX shell."""

from __future__ import annotations

import os
import shlex
import string
from typing import Final

_PLAIN: Final = frozenset(f"{string.ascii_letters}{string.digits}@/._:,=+".encode())


def shell_word(word: str | bytes | os.PathLike[str]) -> str:
    """Return text that a shell reads as exactly this argument. No argument can contain a zero byte.

    `printf` writes what a terminal cannot show, and backticks, which enclose commands in messages. The
    shorter `$'...'` would mean other bytes in dash."""
    data = os.fsencode(word)
    text = data.decode(errors="surrogateescape")
    if text.isprintable() and "`" not in text:
        return shlex.quote(text)
    body = data.rstrip(b"\n")  # a command substitution drops final line breaks
    escaped = "".join(chr(byte) if byte in _PLAIN else f"\\{byte:03o}" for byte in body)
    breaks = "\n" * (len(data) - len(body))
    return f"\"$(printf '{escaped}')\"" + (breaks and f"'{breaks}'")
