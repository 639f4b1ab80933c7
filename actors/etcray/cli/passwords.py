"""Reads passwords from a prompt or from standard input, and masks them in the process's command line, which
other users can see."""

from __future__ import annotations

import ctypes
import os
import sys
from getpass import getpass
from pathlib import Path

from etcray.errors import OptionsError


def ask(prompt: str, otherwise: str) -> str:
    """Prompt on the controlling terminal, even if standard input is redirected. Without a terminal, raises
    OptionsError with the advice in `otherwise`."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError as error:
        raise OptionsError(f"cannot prompt for a password without a terminal: {otherwise}") from error
    return getpass(prompt)


def of_new(user: str, *, is_interactive: bool) -> str:
    """Get a new password, from a prompt with confirmation or from standard input. Raises OptionsError."""
    if not is_interactive:
        return read()
    first = ask(f"Password of {user}: ", "pass it on standard input with --interactive=false")
    if not first:
        raise OptionsError("empty password")
    if ask(f"Type password of {user} again for confirmation: ", "") != first:
        raise OptionsError("the passwords do not match")
    return first


def read() -> str:
    """The first line of standard input. Raises OptionsError."""
    line = sys.stdin.readline().rstrip("\r\n")
    if not line:
        raise OptionsError("no password on standard input")
    return line


def parted(user: str) -> tuple[str, str | None]:
    """Split NAME or NAME:PASSWORD, and mask the password in the command line."""
    name, colon, password = user.partition(":")
    if colon:
        hide(password)
    return name, password if colon else None


def hide(password: str) -> None:
    """Mask the password in the command line that `ps` shows, if the system allows it."""
    try:
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = int(fields[45]), int(fields[46])
    except (OSError, IndexError, ValueError):
        return  # not Linux
    secret, place = os.fsencode(password), start
    if not secret or not 0 < start < end:
        return
    for word in ctypes.string_at(start, end - start).split(b"\0"):
        place += len(word)
        if word == secret or word.endswith((b"=" + secret, b":" + secret)):
            ctypes.memset(place - len(secret), ord("*"), len(secret))
        place += 1
