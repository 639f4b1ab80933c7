"""What a person may choose of a cluster, and whether it makes sense: by itself, and beside what is stored."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from etcray.errors import OptionsError
from etcray.launching import client_auth, client_tls, history_options, placement, transports, upkeep
from etcray.launching.client_auth import NO_AUTH_OPTIONS, ClientAuthOptions
from etcray.launching.client_tls import NOTHING_SAID, ClientTlsOptions
from etcray.launching.gateways import GATEWAYS_MAX, parse_client_urls, parse_listen
from etcray.launching.history_options import AS_STORED, BackupOptions
from etcray.launching.restoring import BackupMoment, RestoreOptions
from etcray.quantities import Limit, settled
from etcray.spec import NAME, VOTERS, ClusterSpec, Timing, Upkeep
from etcray.tuning import DEFAULT_TUNING, tuned, unused_choices
from etcray_storage.machine.members import REPLICAS_MAX

NODES_DEFAULT: Final = 3
HEARTBEAT_MS_MIN: Final = 10
"""A call between members takes a millisecond or two."""
ELECTION_MS_MAX: Final = 50_000


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchOptions:
    """What a person may choose."""

    name: str = "default"
    nodes: int | None = None
    """None: as stored, or 3 for a new cluster."""
    gateways: int | None = None
    """None: one, or in a joined Ray one on each machine; see `gateways`."""
    data_dir: str = "./etcray-data"
    listen: str | None = None
    """HOST:PORT of the first gateway; each further one takes the next port, unless it is on a machine of its
    own. Port 0: the system chooses. None: port 2379 of the loopback address, or in a joined Ray of each
    machine's own address."""
    advertise_client_urls: str | Sequence[str] | None = None
    """What clients are told, for gateways that they reach in another way than this machine does."""
    address: str | None = None
    """Of a running Ray, or `auto`. None: the Ray that this process is connected to, or a new one."""
    replace_after: float | None = None
    """Seconds after which a member whose Ray node is gone is replaced; 0: never. None: as stored, or 60."""
    history: bool = True
    """With the history actor, which answers SQL."""
    history_retention_seconds: Limit = None
    """What it may forget: rows that are older. None: as stored, and OFF keeps all; so are the next two."""
    history_retention_revisions: Limit = None
    """All but so many of the newest revisions."""
    history_retention_bytes: Limit = None
    """What is more than so much on disk."""
    audit: Limit = None
    """So much is kept of who asked gateways for what, as the table `requests`. None: as stored."""
    durability: str | None = None
    """`synced` or `written`. None: as stored, or the default of `Tuning`."""
    transport: str | None = None
    """`ray` or `direct`. None: as stored, or `ray` for a new cluster."""
    gateways_in: str | None = None
    """Without effect."""
    tune: Mapping[str, int] = field(default_factory=dict)
    """Numbers of `Tuning`, by name; those that are left out stay."""
    heartbeat_interval: int | None = None
    """Milliseconds, as is the next. None: as stored, or the default of `Timing`."""
    election_timeout: int | None = None
    quota_backend_bytes: Limit = None
    """What keys may take on a member's disk. None: as stored, or 2 GiB for a new cluster; OFF: any amount."""
    quota_prefix: Sequence[str] = ()
    """PREFIX=SIZE; see `upkeep.prefix_quotas`."""
    auto_compaction_mode: str | None = None
    """`periodic` or `revision`."""
    auto_compaction_retention: str | None = None
    """What is kept: a span as 1h30m, or a number of hours; or of revisions. 0: all. None: as stored."""
    backups: BackupOptions = AS_STORED
    from_snapshot: str | None = None
    """Start a new cluster from an etcd snapshot (plain, gzip or zip) or an etcd's `member/snap/db`."""
    from_backup: BackupMoment | None = None
    """Start a new cluster from a backup, at a point in time."""
    bump_revision: int = 0
    """Add this to the restored revision. Requires `mark_compacted`, as in etcdutl."""
    mark_compacted: bool = False
    """Mark the bumped revision as compacted, so that watchers of the original cluster list again."""
    accept_data_loss: bool = False
    """Restore an older state if the newest one is damaged."""
    members_on: str | Sequence[str] | None = None
    """Words for Ray nodes; see `placement`. None: as stored, or any; so is the next one."""
    gateways_on: str | Sequence[str] | None = None
    leader_on: str | Sequence[str] | None = None
    zone_label: str | None = None
    """Of Ray nodes. None: as stored, or Ray's own."""
    replicas: int | None = None
    """Members without a vote, for reads. None: as stored, or none."""
    client_tls: ClientTlsOptions = NOTHING_SAID
    client_auth: ClientAuthOptions = NO_AUTH_OPTIONS
    dashboard: bool = False
    is_command: bool = False
    """See RunRecord."""

    @property
    def has_past(self) -> bool:
        """Whether a new cluster is restored from a snapshot or a backup."""
        return self.from_snapshot is not None or self.from_backup is not None

    @property
    def restore_options(self) -> RestoreOptions:
        return RestoreOptions(self.bump_revision, self.mark_compacted, self.accept_data_loss, self.history)


def check_options(options: LaunchOptions) -> tuple[str, int]:
    """The host and port to listen on; the host is empty if the Ray decides. Raises OptionsError."""
    if not NAME.fullmatch(options.name):
        raise OptionsError(
            f"{options.name!r} cannot be a cluster's name: use up to 63 letters, digits, '.', '_' and '-', "
            "beginning with a letter or digit"
        )
    if options.nodes is not None and options.nodes not in VOTERS:
        raise OptionsError(f"--nodes is one of {', '.join(map(str, VOTERS))}, not {options.nodes}")
    if options.replace_after is not None and not 0 <= options.replace_after < float("inf"):
        raise OptionsError(
            f"--replace-after is a number of seconds, or 0 for never, not {options.replace_after}"
        )
    if options.replicas is not None and not 0 <= options.replicas <= REPLICAS_MAX:
        raise OptionsError(f"--replicas is from 0 to {REPLICAS_MAX}, not {options.replicas}")
    gateways = 1 if options.gateways is None else options.gateways
    if not 1 <= gateways <= GATEWAYS_MAX:
        raise OptionsError(f"--gateways is from 1 to {GATEWAYS_MAX}, not {options.gateways}")
    if options.from_snapshot is not None and options.from_backup is not None:
        raise OptionsError("--from-snapshot and --from-backup cannot be combined")
    options.restore_options.check(has_source=options.has_past)
    history_options.check(options)
    tuned(DEFAULT_TUNING, options.durability, options.tune)
    transports.chosen(transports.OF_NEW_CLUSTER, options.transport)
    unused_choices(options.gateways_in, options.tune)
    parse_client_urls(options.advertise_client_urls)
    upkeep_of(options, upkeep.OF_NEW_CLUSTER)
    return parse_listen(options.listen, gateways)


def in_force(spec: ClusterSpec, options: LaunchOptions, directory: Path) -> ClusterSpec:
    """The cluster with what the options say of its settings: the others stay as they are stored. Raises
    OptionsError."""
    tls = client_tls.chosen(spec.client_tls, options.client_tls, directory)
    client_tls.check_listen(options.listen, tls)
    spec = settled(spec, replace_after_seconds=options.replace_after, replicas=options.replicas)
    return msgspec.structs.replace(
        history_options.with_history(spec, options, directory),
        placement=placement.chosen(spec.placement, options),
        client_tls=tls,
        client_auth=client_auth.chosen(spec.client_auth, options.client_auth),
        transport=transports.chosen(spec.transport, options.transport),
        tuning=tuned(spec.tuning, options.durability, options.tune),
        timing=timed(options, spec.timing),
        upkeep=upkeep_of(options, spec.upkeep),
    )


def upkeep_of(options: LaunchOptions, stored: Upkeep) -> Upkeep:
    chosen = upkeep.chosen(
        stored, options.quota_backend_bytes, options.auto_compaction_mode, options.auto_compaction_retention
    )
    quotas = upkeep.prefix_quotas(stored.prefix_quotas, options.quota_prefix)
    return msgspec.structs.replace(chosen, prefix_quotas=quotas)


def timed(options: LaunchOptions, stored: Timing) -> Timing:
    """Raises OptionsError. The rules are etcd's, but for the least interval."""
    if options.heartbeat_interval is None and options.election_timeout is None:
        return stored
    timing = settled(stored, heartbeat_ms=options.heartbeat_interval, election_ms=options.election_timeout)
    heartbeat_ms, election_ms = timing.heartbeat_ms, timing.election_ms
    if heartbeat_ms < HEARTBEAT_MS_MIN:
        raise OptionsError(f"--heartbeat-interval is {HEARTBEAT_MS_MIN} ms or more, not {heartbeat_ms}")
    if election_ms > ELECTION_MS_MAX:
        raise OptionsError(f"--election-timeout is {ELECTION_MS_MAX} ms or less, not {election_ms}")
    if election_ms < 5 * heartbeat_ms:
        raise OptionsError(
            f"--election-timeout {election_ms} is less than five times --heartbeat-interval {heartbeat_ms}: "
            f"choose {5 * heartbeat_ms} or more"
        )
    return timing


def check_against_stored(options: LaunchOptions, stored: ClusterSpec) -> None:
    """Raises OptionsError if the options ask for another cluster than is stored."""
    if options.has_past:
        kind = "backup" if options.from_backup is not None else "snapshot"
        raise OptionsError(
            f"there is a cluster {stored.name!r} in {Path(options.data_dir).absolute()} already, and a "
            f"{kind} begins a new one. Leave --from-{kind} out to go on with what is stored; or choose "
            "another --data-dir or --name"
        )
    if options.nodes is not None and options.nodes != stored.nodes:
        raise OptionsError(
            f"the cluster {stored.name!r} in {Path(options.data_dir).absolute()} has {stored.nodes} "
            f"members, --nodes {options.nodes} asks for {options.nodes}. Leave --nodes out, and use "
            f"`etcray resize {options.nodes}` once it runs; or choose another --data-dir or --name for a new "
            "cluster"
        )
