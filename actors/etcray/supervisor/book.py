"""Reads the stored spec inside a member's actor. Ray sends this function by name, and during an upgrade or a
rollback one side is of another release: so this module and this name must stay."""

from __future__ import annotations

from pathlib import Path

from etcray.protocol.spec import encode_spec
from etcray.runtime import spec_secrets, state_file


def read_copy(_actor: object, directory: str) -> bytes:
    """Return the spec stored in the member's directory; empty if there is none."""
    spec = state_file.read(Path(directory))
    return encode_spec(spec_secrets.for_sending(spec)) if spec is not None else b""
