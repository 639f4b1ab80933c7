"""The settings that the Raft log holds, from cluster version 9 on; see `etcray_storage.control`.

A spec is a cache of them: it has those of its `settings_version`, and changes that the supervisor has yet to
commit. So every actor uses the settings of the highest version that it has seen, and the spec's at a tie.
"""

from __future__ import annotations

import hashlib
import os
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from etcray.protocol.spec import ClusterSpec, HistoryCopy, HistorySpec, Intent, Upkeep, stored_history
from etcray_storage import control, urls

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_NONCE_BYTES: Final = 12
_ONLY_IN_SPEC: Final[dict[str, Any]] = {"directory": "", "pin": None, "audit_bytes": None, "erasures": ()}
"""The fields of a `HistorySpec` that only a start changes, with their values in the log."""


class LoggedSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a spec that change while the cluster runs, apart from the members' places."""

    upkeep: Upkeep
    history: HistorySpec
    history_copies: tuple[HistoryCopy, ...]
    last_history_copy: int
    intents: tuple[Intent, ...]
    launch_id: str
    epoch: int


class _Stored(msgspec.Struct, frozen=True):
    settings: LoggedSettings
    writer: int
    encrypted_location: bytes = b""
    """The URL of the backups, if it has credentials. `settings` then has it without them."""


_decode = msgspec.msgpack.Decoder(_Stored).decode


def logged_in(spec: ClusterSpec) -> LoggedSettings:
    fields = {name: getattr(spec, name) for name in LoggedSettings.__struct_fields__}
    return LoggedSettings(**fields | {"history": replace(stored_history(spec), **_ONLY_IN_SPEC)})


def with_logged(spec: ClusterSpec, version: int, stored: bytes) -> ClusterSpec:
    """The spec with the settings that the log has at this version."""
    settings = decode(stored, spec.token)[0]
    fields, own = msgspec.structs.asdict(settings), stored_history(spec)
    if fields.pop("epoch") != spec.epoch:  # a recovery has left one member and one copy
        del fields["history_copies"], fields["intents"]
    history = replace(fields.pop("history"), **{name: getattr(own, name) for name in _ONLY_IN_SPEC})
    fields["history_before" if spec.history is None else "history"] = history
    return replace(spec, settings_version=version, **fields)


def upkeep_in(stored: bytes) -> Upkeep:
    return _decode(stored).settings.upkeep


def shown_in(spec: ClusterSpec, stored: bytes) -> ClusterSpec:
    """The spec with another cluster's settings, without their credentials."""
    settings = _decode(stored).settings
    return replace(spec, upkeep=settings.upkeep, history=settings.history)


def command_for(spec: ClusterSpec, writer: int) -> bytes:
    """The CONTROL command that stores the spec's settings, unless the log has newer ones."""
    settings, encrypted = logged_in(spec), b""
    plan = settings.history.backups
    if plan is not None and (shown := urls.shown(plan.directory)) != plan.directory:
        nonce = os.urandom(_NONCE_BYTES)
        encrypted = nonce + _cipher(spec.token).encrypt(nonce, plan.directory.encode(), None)
        settings = _with_location(settings, shown)
    stored = control.encode(_Stored(settings, writer, encrypted))
    redact = tuple(prefix.encode() for prefix in settings.history.redact)
    return control.encode(control.SetSettings(spec.settings_version, stored, redact))


def decode(stored: bytes, token: str) -> tuple[LoggedSettings, int]:
    """The settings, and the `writer` of their command."""
    settings, writer, encrypted = msgspec.structs.astuple(_decode(stored))
    if encrypted:
        location = _cipher(token).decrypt(encrypted[:_NONCE_BYTES], encrypted[_NONCE_BYTES:], None)
        settings = _with_location(settings, location.decode())
    return settings, writer


def _with_location(settings: LoggedSettings, location: str) -> LoggedSettings:
    assert settings.history.backups is not None, "a location without a plan"
    plan = replace(settings.history.backups, directory=location)
    return replace(settings, history=replace(settings.history, backups=plan))


def _cipher(token: str) -> AESGCM:
    """The key comes from the cluster's token, which is in `cluster.json` and not in the log."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(hashlib.sha256(f"settings/{token}".encode()).digest())
