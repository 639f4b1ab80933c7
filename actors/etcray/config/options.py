"""Checks the options of a launch, alone and against the stored cluster, and applies them to its spec.

The options themselves are declared in `option_table`."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.config import client_auth, client_tls, compaction, history_options
from etcray.config.gateways import extra_addresses, parse_client_urls, parse_listen
from etcray.config.option_table import OPTIONS, value_of
from etcray.config.option_table import LaunchOptions as LaunchOptions
from etcray.config.restore_options import BackupMoment
from etcray.config.tuning_options import tuned
from etcray.errors import OptionsError
from etcray.protocol.spec import (
    DEFAULT_TIMING,
    DEFAULT_UPKEEP,
    NAME,
    VOTERS,
    ClusterSpec,
    Settings,
    SourceSpec,
    Timing,
    Transport,
)
from etcray.protocol.tuning import DEFAULT_TUNING
from etcray.support.job_paths import persistent_path
from etcray.support.quantities import OFF, with_fields
from etcray_storage.machine.members import REPLICAS_MAX
from etcray_storage.protocol import versions

HEARTBEAT_MS_MIN: Final = 10
"""A lower interval is too close to the latency of a call between members, which is 1 to 2 ms."""
ELECTION_MS_MAX: Final = 50_000
HEARTBEATS_PER_ELECTION_MIN: Final = 5


def check_options(options: LaunchOptions) -> None:
    """Raises OptionsError for options that are invalid regardless of the stored cluster."""
    if not NAME.fullmatch(options.name):
        raise OptionsError(
            f"{options.name!r} is not a valid cluster name: use up to 63 letters, digits, '.', '_' and '-', "
            "beginning with a letter or digit"
        )
    for row in OPTIONS.values():
        row.check(value_of(options, row))
    if options.nodes is not None and options.nodes not in VOTERS:
        raise OptionsError(f"--nodes must be one of {', '.join(map(str, VOTERS))}, not {options.nodes}")
    if options.replicas is not None and not 0 <= options.replicas <= REPLICAS_MAX:
        raise OptionsError(f"--replicas must be from 0 to {REPLICAS_MAX}, not {options.replicas}")
    if options.follow is not None and not options.follow:
        raise OptionsError(
            "--follow needs endpoints. A copy cannot be made writable; restore its backup instead"
        )
    if options.follow and options.from_snapshot is not None:
        raise OptionsError("--follow copies the keys itself: leave --from-snapshot out")
    if options.follow and options.bump_revision:
        raise OptionsError("a copy has the revisions of its source: leave --bump-revision out")
    _check_restore(options)
    history_options.check(options, has_history=options.history is not False)
    tuned(DEFAULT_TUNING, options.durability, options.tune)
    parse_client_urls(options.advertise_client_urls)
    parse_listen(options.listen, applied(Settings(), options).client_api.gateways or 1)
    if options.auto_compaction_mode is not None:  # otherwise the stored mode decides what is valid
        compaction.with_compaction(
            DEFAULT_UPKEEP, options.auto_compaction_mode, options.auto_compaction_retention
        )


def _check_restore(options: LaunchOptions) -> None:
    """Raises OptionsError. As in etcdutl, `--bump-revision` and `--mark-compacted` require each other."""
    if options.has_past and (options.must_exist or options.cluster_id is not None):
        raise OptionsError(
            "a restore creates a cluster, which --must-exist and --cluster-id forbid. "
            "--must-exist=false overrides a configuration file"
        )
    restore_source(options)
    for name in ("bump_revision", "mark_compacted", *(() if options.auto_restore else ("accept_data_loss",))):
        if getattr(options, name) and not options.has_past:
            raise OptionsError(f"--{name.replace('_', '-')} needs --from-snapshot or --from-backup")
    if options.bump_revision and not options.mark_compacted:
        raise OptionsError("--mark-compacted is required if --bump-revision is above 0")
    if options.mark_compacted and not options.bump_revision:
        raise OptionsError("--mark-compacted needs a --bump-revision above 0")


def restore_source(options: LaunchOptions) -> str | BackupMoment | None:
    """The snapshot file or the backup that a new cluster is restored from. Raises OptionsError."""
    backup, has_point = options.from_backup, options.at is not None or options.at_revision is not None
    if backup is None:
        if has_point:
            raise OptionsError("--at and --at-revision need --from-backup")
        return options.from_snapshot
    if options.from_snapshot is not None:
        raise OptionsError("--from-snapshot and --from-backup cannot be combined")
    moment = BackupMoment(backup) if isinstance(backup, str) else backup
    if has_point:
        moment = moment._replace(at=options.at, revision=options.at_revision)
    moment.check()
    return moment


def merged(spec: ClusterSpec, options: LaunchOptions, directory: Path) -> ClusterSpec:
    """The spec with the given options applied; all other settings stay. `up`, `config set` and `config show`
    all use this merge. It reads no certificate or key, so it works on any machine. Raises OptionsError."""
    # A new cluster's spec has no history yet, so only its flag says whether it gets one.
    settings = applied(msgspec.structs.replace(spec.settings, has_history=spec.has_history), options)
    history_options.check(options, has_history=settings.has_history)
    _check_source(settings)
    tls = client_tls.chosen(settings.client_tls, options.client_tls, directory)
    client_tls.check_listen(options.listen, tls)
    mode, retention = options.auto_compaction_mode, options.auto_compaction_retention
    settings = msgspec.structs.replace(
        settings,
        history=history_options.with_backups(settings, options.backups),
        extra_addresses=extra_addresses(settings.client_api),
        client_tls=tls,
        tuning=tuned(settings.tuning, options.durability, options.tune),
        timing=timed(options, settings.timing),
        upkeep=compaction.with_compaction(settings.upkeep, mode, retention),
    )
    return spec.with_settings(settings)


def in_force(spec: ClusterSpec, options: LaunchOptions, directory: Path) -> ClusterSpec:
    """Like `merged`, for a launch on this machine. It also checks the certificate and key files, and places
    the first copy of the history with the first member. Raises OptionsError."""
    spec = merged(spec, options, directory)
    client_tls.check_files(spec.client_tls)
    client_auth.check(spec.client_auth)
    history = spec.history and msgspec.structs.replace(spec.history, pin=spec.members[0].pin)
    return msgspec.structs.replace(spec, history=history)


def applied(settings: Settings, options: LaunchOptions) -> Settings:
    """Applies the options that have a `setting` in the table. Raises OptionsError."""
    if options.cluster_version is not None:
        is_held = options.cluster_version < versions.NEWEST
        settings = _with_field(settings, "upkeep.is_version_held", is_held)
    if options.listen is not None and options.listen != settings.client_api.listen:
        settings = _with_field(settings, "client_api.advertise_client_urls", OFF)  # they named the old one
    for row in OPTIONS.values():
        if row.setting and (given := value_of(options, row)) is not None:
            value = row.type.merge(attrgetter(row.setting)(settings), row.read(given))
            settings = _with_field(settings, row.setting, OFF if value == row.type.reset else value)
    return settings


def _with_field(struct: Any, path: str, value: object) -> Any:
    name, _, rest = path.partition(".")
    return with_fields(struct, **{name: _with_field(getattr(struct, name), rest, value) if rest else value})


def notes(spec: ClusterSpec, options: LaunchOptions) -> Iterator[str]:
    """Warnings about options that have no effect, or one that cannot be undone."""
    version = spec.upkeep.cluster_version
    if version < versions.FLOOR:
        yield (
            f"warning: the cluster version rises from {version} to {versions.FLOOR}, even if it is held. "
            f"That ends the chance of a rollback to releases that lack version {versions.FLOOR}"
        )
        version = versions.FLOOR
    if version < versions.NEWEST and not spec.upkeep.is_version_held:
        yield raise_warning(version)
    yield from history_options.notes(spec)
    if options.transport_ports not in (None, OFF) and spec.transport is Transport.RAY:
        yield "warning: --transport-ports has no effect with --transport ray, which uses only Ray's ports"


def raise_warning(version: int) -> str:
    return (
        f"warning: the cluster version rises from {version} to {versions.NEWEST} once all actors run "
        "this release. That ends the chance of a rollback; --hold-cluster-version holds it back"
    )


def check_cluster_version(options: LaunchOptions, stored: ClusterSpec) -> None:
    """Raises OptionsError if the options would lower the version."""
    if options.cluster_version is not None and options.cluster_version < stored.upkeep.cluster_version:
        raise OptionsError(f"--cluster-version is {stored.upkeep.cluster_version}, and cannot be lowered")


def timed(options: LaunchOptions, stored: Timing) -> Timing:
    """Applies the timing options. The limits are etcd's, except for the minimum heartbeat interval. Raises
    OptionsError."""
    if options.heartbeat_interval is None and options.election_timeout is None:
        return stored
    timing = with_fields(
        stored, heartbeat_ms=options.heartbeat_interval, election_ms=options.election_timeout
    )
    if options.election_timeout is None and stored.election_ms == DEFAULT_TIMING.election_ms:
        # etcd's default election timeout is longer, so etcd configurations often raise only the heartbeat
        # interval.
        least = min(HEARTBEATS_PER_ELECTION_MIN * timing.heartbeat_ms, ELECTION_MS_MAX)
        timing = with_fields(timing, election_ms=max(timing.election_ms, least))
    heartbeat_ms, election_ms = timing.heartbeat_ms, timing.election_ms
    if heartbeat_ms < HEARTBEAT_MS_MIN:
        raise OptionsError(f"--heartbeat-interval must be at least {HEARTBEAT_MS_MIN} ms, not {heartbeat_ms}")
    if election_ms > ELECTION_MS_MAX:
        raise OptionsError(f"--election-timeout must be at most {ELECTION_MS_MAX} ms, not {election_ms}")
    if election_ms < HEARTBEATS_PER_ELECTION_MIN * heartbeat_ms:
        raise OptionsError(
            f"--election-timeout {election_ms} is less than five times --heartbeat-interval {heartbeat_ms}: "
            f"choose {HEARTBEATS_PER_ELECTION_MIN * heartbeat_ms} or more"
        )
    return timing


def check_against_stored(options: LaunchOptions, stored: ClusterSpec) -> None:
    """Raises OptionsError if the options contradict the stored cluster."""
    check_cluster_version(options, stored)
    cluster = f"cluster {stored.name!r} in {persistent_path(options.data_dir)}"
    if options.has_past:
        kind = "backup" if options.from_backup is not None else "snapshot"
        raise OptionsError(
            f"there is a {cluster} already, and a {kind} would create a new one. Leave --from-{kind} out to "
            "start the stored cluster; or choose another --data-dir or --name"
        )
    if options.follow and not stored.source.endpoints:
        raise OptionsError(
            f"the {cluster} has data of its own, "
            "which --follow would overwrite. Choose another --data-dir or --name"
        )
    if applied(stored.settings, options).source.drop_values != stored.source.drop_values:
        dropped = OPTIONS["follow-drop-values"].show(stored.source.drop_values) or "no values"
        raise OptionsError(
            f"--follow-drop-values cannot be changed: the {cluster} drops {dropped}, and has stored all "
            "others. Choose another --data-dir or --name for a new copy"
        )
    if options.nodes is not None and options.nodes != stored.nodes:
        raise OptionsError(
            f"the {cluster} has {stored.nodes} members, --nodes {options.nodes} asks for {options.nodes}. "
            f"Leave --nodes out, and use `etcray resize {options.nodes}` once it runs; or choose another "
            "--data-dir or --name for a new cluster"
        )


def _check_source(settings: Settings) -> None:
    """Check the options of `--follow`; raises OptionsError. Its files are not read here: they are needed on
    the history's nodes."""
    source = settings.source
    if source == SourceSpec():
        return
    if not source.endpoints:
        raise OptionsError("the options --follow-... need --follow")
    from etcray.client.core.retry import parse_endpoints  # the supervisor needs no client

    try:
        parse_endpoints(source.endpoints, is_secure=bool(source.cacert or source.cert))
    except ValueError as error:
        raise OptionsError(f"--follow: {error}") from error
    if bool(source.cert) != bool(source.key):
        raise OptionsError("--follow-cert and --follow-key must be given together")
    if bool(source.user) != bool(source.password_file):
        raise OptionsError("--follow-user and --follow-password-file must be given together")
    if not settings.has_history:
        raise OptionsError("--follow needs the history: leave --no-history out")
