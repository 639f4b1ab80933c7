"""The `Settings` as a record in the Raft log, from cluster version 9 on; see `etcray_storage.control`.

The CA's key and the backups' credentials are encrypted with a key from the cluster's token, which is not in
the log. Format 1, that of 33fda989, has only some settings. That release reads the same ones from format 2.
"""

from __future__ import annotations

import hashlib
import os
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from etcray.protocol.spec import (
    HISTORY_NAME,
    NO_UPKEEP,
    ClusterSpec,
    HistorySpec,
    Settings,
    Upkeep,
    cluster_directory,
    stored_history,
)
from etcray_storage import control, urls

FORMAT: Final = 2
PROGRESS: Final = ("history_copies", "last_history_copy", "intents")
"""The fields that the supervisor's controllers change."""
_OF_SUPERVISOR: Final = ("placement", "replace_after_seconds", "replicas")
_NONCE_BYTES: Final = 12


class LoggedSettings(Settings, frozen=True, kw_only=True):
    """`history` is set even while the history is off, and says nothing about its place."""

    epoch: int = 0


class Record(msgspec.Struct, frozen=True):
    """The content of `Control.settings`."""

    settings: LoggedSettings
    writer: int
    """A random number by which a supervisor recognizes its proposal."""
    encrypted_location: bytes = b""
    """The URL of the backups, if it has credentials. `settings` then has it without them."""
    encrypted_key: bytes = b""
    format: int = 1


decode = msgspec.msgpack.Decoder(Record).decode
decode_fixed = msgspec.msgpack.Decoder(LoggedSettings).decode


def is_complete(stored: bytes) -> bool:
    return decode(stored).format >= FORMAT


def fields_of(struct: object, *names: str) -> dict[str, Any]:
    return {name: getattr(struct, name) for name in names}


def logged_in(spec: ClusterSpec) -> LoggedSettings:
    return replace(
        LoggedSettings(**fields_of(spec, *LoggedSettings.__struct_fields__)),
        history=replace(stored_history(spec), directory="", pin=None, erasures=()),
        has_history=spec.history is not None,
        authority=spec.authority and replace(spec.authority, key=""),
    )


def fixed_in(spec: ClusterSpec) -> LoggedSettings:
    """The settings that a process reads once, when it starts. All others are blank."""
    history = HistorySpec(directory="", audit_bytes=stored_history(spec).audit_bytes)
    blank = fields_of(Settings(), *PROGRESS, *_OF_SUPERVISOR, "launch_id", "launch_changes")
    return replace(logged_in(spec), history=history, upkeep=replace(NO_UPKEEP, cluster_version=0), **blank)


def overridden(logged: Upkeep, by: Upkeep) -> Upkeep:
    """Return the log's settings, but take those that can be changed without a quorum from `by`."""
    return replace(
        logged, **fields_of(by, "quota_bytes", "prefix_quotas", "cluster_version", "is_version_held")
    )


def command_for(spec: ClusterSpec, writer: int) -> bytes:
    """The CONTROL command that stores the spec's settings, unless the log has newer ones."""
    settings, location, plan = logged_in(spec), b"", stored_history(spec).backups
    if plan is not None and (shown := urls.shown(plan.directory)) != plan.directory:
        settings, location = _with_location(settings, shown), _encrypt(spec, plan.directory)
    key = _encrypt(spec, spec.authority.key) if spec.authority else b""
    stored = control.encode(Record(settings, writer, location, key, FORMAT))
    redact = tuple(prefix.encode() for prefix in stored_history(spec).redact)
    return control.encode(control.SetSettings(spec.settings_version, stored, redact))


def with_logged(spec: ClusterSpec, version: int, stored: bytes) -> ClusterSpec:
    """The spec with the settings that the log has at this version."""
    record, authority = decode(stored), spec.authority
    if record.encrypted_location:
        location = _decrypt(spec, record.encrypted_location)
        record = replace(record, settings=_with_location(record.settings, location))
    if record.settings.authority is not None:
        authority = replace(record.settings.authority, key=_decrypt(spec, record.encrypted_key))
    spec = _with_record(spec, record)
    withholds = spec.is_ray_readable and spec.client_tls is not None
    return replace(spec, settings_version=version, authority=authority, withholds_secrets=withholds)


def shown_in(spec: ClusterSpec, stored: bytes) -> ClusterSpec:
    """The spec with another cluster's settings, without their credentials and their CA."""
    return replace(_with_record(spec, decode(stored)), authority=spec.authority)


def _with_record(spec: ClusterSpec, record: Record) -> ClusterSpec:
    fields, own = fields_of(record.settings, *Settings.__struct_fields__), stored_history(spec)
    history = replace(fields.pop("history"), **fields_of(own, "directory", "pin", "erasures"))
    if record.format < FORMAT:
        fields = fields_of(record.settings, *PROGRESS, "upkeep", "launch_id")
        history = replace(history, audit_bytes=own.audit_bytes)
    if record.settings.epoch != spec.epoch:  # a recovery has left one member and one copy
        del fields["history_copies"], fields["intents"]
    if not fields.get("has_history", spec.history is not None):
        return replace(spec, history=None, history_before=history, **fields)
    if spec.history is None:
        history = replace(
            history, directory=f"{cluster_directory(spec)}/{HISTORY_NAME}", pin=spec.members[0].pin
        )
    return replace(spec, history=history, **fields)


def _with_location(settings: LoggedSettings, location: str) -> LoggedSettings:
    history: Any = settings.history
    return replace(settings, history=replace(history, backups=replace(history.backups, directory=location)))


def _encrypt(spec: ClusterSpec, text: str) -> bytes:
    nonce = os.urandom(_NONCE_BYTES)
    return nonce + bytes(_cipher(spec).encrypt(nonce, text.encode(), None))


def _decrypt(spec: ClusterSpec, encrypted: bytes) -> str:
    return str(_cipher(spec).decrypt(encrypted[:_NONCE_BYTES], encrypted[_NONCE_BYTES:], None), "utf-8")


def _cipher(spec: ClusterSpec) -> Any:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # few clusters need it

    return AESGCM(hashlib.sha256(f"settings/{spec.token}".encode()).digest())
