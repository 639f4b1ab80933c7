"""Passwords on their way from a person: asked for without echo, or read from standard input, and taken out of
the command line that the system shows to everybody."""

from __future__ import annotations

import ctypes
import os
import sys
from getpass import getpass
from pathlib import Path

from etcray.errors import OptionsError


def ask(prompt: str, otherwise: str) -> str:
    """On the terminal, which standard input need not be. Without one raises OptionsError, with what to do
    `otherwise`."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError as error:
        raise OptionsError(f"cannot prompt for a password without a terminal: {otherwise}") from error
    return getpass(prompt)


def of_new(user: str, *, is_interactive: bool) -> str:
    """What it will be. Raises OptionsError."""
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
    """NAME or NAME:PASSWORD."""
    name, colon, password = user.partition(":")
    if colon:
        hide(password)
    return name, password if colon else None


def hide(password: str) -> None:
    """From whoever lists processes, as far as this system lets a process change what is shown of it."""
    try:
        fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
        start, end = int(fields[45]), int(fields[46])
    except (OSError, IndexError, ValueError):
        return  # no Linux
    secret, place = os.fsencode(password), start
    if not secret or not 0 < start < end:
        return
    for word in ctypes.string_at(start, end - start).split(b"\0"):
        place += len(word)
        if word == secret or word.endswith((b"=" + secret, b":" + secret)):
            ctypes.memset(place - len(secret), ord("*"), len(secret))
        place += 1
