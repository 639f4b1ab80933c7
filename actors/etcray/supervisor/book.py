"""Reads and writes a whole spec inside a member's actor. Ray sends these functions by name, and during an
upgrade or a rollback one side is of another release: so this module and these names must stay."""

from __future__ import annotations

from pathlib import Path

from etcray.protocol.spec import (
    decode_spec,
    encode_spec,
)
from etcray.runtime import state_file


def write_copy(_actor: object, directory: str, encoded: bytes) -> None:
    """Store the spec in the member's directory. Only a supervisor of 7ee6ab99 sends this."""
    state_file.save(Path(directory), decode_spec(encoded))


def read_copy(_actor: object, directory: str) -> bytes:
    """Return the spec stored in the member's directory; empty if there is none."""
    spec = state_file.read(Path(directory))
    return encode_spec(spec) if spec is not None else b""
