"""The `Settings` as a record in the Raft log; see `etcray_storage.protocol.control`.

The CA's key and the backups' credentials are encrypted with a key from the cluster's token, which is not in
the log. Old logs and backups have records of format 1, with only some of the settings.

Format 3 has retention by prefix, and is written only while there is one. 0.3 has no check of the format: it
would store the record again without that setting, and then drop what a prefix is meant to keep. So this
format has its number in a list, which 0.3 cannot decode.
"""

from __future__ import annotations

import hashlib
import os
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from etcray.protocol.spec import NO_UPKEEP, ClusterSpec, Hints, HistorySpec, Identity, Overrides, Settings
from etcray_storage.files import urls
from etcray_storage.protocol import control

FORMAT: Final = 2
FORMAT_WITH_PREFIXES: Final = (3,)
PROGRESS: Final = ("history_copies", "last_history_copy", "intents")
"""The fields that the supervisor's controllers change."""
_OF_SUPERVISOR: Final = ("placement", "replace_after_seconds", "replicas")
_NONCE_BYTES: Final = 12


class LoggedSettings(Settings, frozen=True, kw_only=True):
    epoch: int = 0


class SettingsRecord(msgspec.Struct, frozen=True):
    """The content of `Control.settings`."""

    settings: LoggedSettings
    writer: int
    """A random number by which a supervisor recognizes its proposal."""
    encrypted_location: bytes = b""
    """The URL of the backups, if it has credentials. `settings` then has it without them."""
    encrypted_key: bytes = b""
    format: int | tuple[int] = 1


decode = msgspec.msgpack.Decoder(SettingsRecord).decode
decode_fixed = msgspec.msgpack.Decoder(Settings).decode


def is_complete(stored: bytes) -> bool:
    return decode(stored).format != 1


def taking(settings: Settings, source: Settings, *names: str) -> Settings:
    """Return the settings with the named fields of `source`."""
    return replace(settings, **{name: getattr(source, name) for name in names})


def fixed_in(spec: ClusterSpec) -> Settings:
    """The settings that a process reads once, when it starts. All others are blank, as is the CA's key."""
    settings = taking(spec.settings, Settings(), *PROGRESS, *_OF_SUPERVISOR, "launch_id", "launch_changes")
    history = HistorySpec(directory="", audit_bytes=settings.history.audit_bytes)
    return replace(_with_key(settings, ""), history=history, upkeep=replace(NO_UPKEEP, cluster_version=0))


def command_for(spec: ClusterSpec, writer: int) -> bytes:
    """The CONTROL command that stores the spec's settings, unless the log has newer ones."""
    identity, settings, location = spec.identity, spec.settings, b""
    plan = settings.history.backups
    if plan is not None and (shown := urls.shown(plan.directory)) != plan.directory:
        settings, location = _with_location(settings, shown), _encrypt(identity, plan.directory)
    key = _encrypt(identity, settings.authority.key) if settings.authority else b""
    logged = LoggedSettings(**asdict(_with_key(settings, "")), epoch=identity.epoch)
    number = FORMAT_WITH_PREFIXES if settings.history.retention_prefixes else FORMAT
    stored = control.encode(SettingsRecord(logged, writer, location, key, number))
    redact = tuple(prefix.encode() for prefix in settings.history.redact)
    return control.encode(control.SetSettings(spec.settings_version, stored, redact))


def with_logged(spec: ClusterSpec, version: int, stored: bytes) -> ClusterSpec:
    """The spec with the settings that the log has at this version."""
    record = decode(stored)
    settings = _settings_in(record, spec)
    if record.encrypted_location:
        settings = _with_location(settings, _decrypt(spec.identity, record.encrypted_location))
    if record.encrypted_key:
        settings = _with_key(settings, _decrypt(spec.identity, record.encrypted_key))
    settings = replace(settings, authority=settings.authority or spec.authority)
    if settings.launch_id == spec.launch_id:
        spec = replace(spec, earlier_launches=())
    return replace(spec.with_settings(settings), settings_version=version)


def shown_in(spec: ClusterSpec, stored: bytes) -> ClusterSpec:
    """The spec with another cluster's settings, without their credentials and their CA."""
    return spec.with_settings(replace(_settings_in(decode(stored), spec), authority=spec.authority))


def copy_for_member(
    began: ClusterSpec, log: control.Control, hints: Hints, overrides: Overrides
) -> ClusterSpec:
    """The `cluster.json` of a member that `began` with that spec. Its settings follow its own log."""
    spec = began.with_hints(hints)
    if log.settings_version > began.settings_version:
        spec = with_logged(spec, log.settings_version, log.settings)
    if spec.launch_id != began.launch_id:  # the gateways and the settings are of different starts
        spec = replace(spec, launch_id="")
    return replace(spec, upkeep=overrides.applied_to(spec.upkeep, spec.settings_version))


def _settings_in(record: SettingsRecord, spec: ClusterSpec) -> Settings:
    """The record's settings. The spec supplies those that the record lacks."""
    settings: Settings = record.settings
    if record.format == 1:
        history = replace(settings.history, audit_bytes=spec.settings.history.audit_bytes)
        settings = taking(replace(spec.settings, history=history), settings, *PROGRESS, "upkeep", "launch_id")
    if record.settings.epoch != spec.epoch:  # a recovery has left one member and one copy
        settings = taking(settings, spec.settings, "history_copies", "intents")
    return settings


def _with_key(settings: Settings, key: str) -> Settings:
    return replace(settings, authority=settings.authority and replace(settings.authority, key=key))


def _with_location(settings: Settings, location: str) -> Settings:
    history: Any = settings.history
    return replace(settings, history=replace(history, backups=replace(history.backups, directory=location)))


def _encrypt(identity: Identity, text: str) -> bytes:
    nonce = os.urandom(_NONCE_BYTES)
    return nonce + bytes(_cipher(identity).encrypt(nonce, text.encode(), None))


def _decrypt(identity: Identity, encrypted: bytes) -> str:
    return str(_cipher(identity).decrypt(encrypted[:_NONCE_BYTES], encrypted[_NONCE_BYTES:], None), "utf-8")


def _cipher(identity: Identity) -> Any:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # few clusters need it

    return AESGCM(hashlib.sha256(f"settings/{identity.token}".encode()).digest())
