# ruff: noqa: RUF009
"""The table of options: each option of `etcray up` is declared here, once, as a field of `LaunchOptions`.

Flags, environment variables, keys of the configuration file, the parameters of `Cluster.launch`,
`etcray config` and the manual's reference all come from `OPTIONS`. A field that is None was left out, and
keeps its stored value. Every command imports this module, so it imports little.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from difflib import get_close_matches
from functools import reduce
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

from etcray.config import option_types as types
from etcray.config.option_types import AUTO, SWITCH, Option, choice, integer, option, text
from etcray.protocol.spec import (
    DEFAULT_TIMING,
    HISTORY_REPLICAS_MAX,
    ClusterSpec,
    GatewaySpec,
    HistorySpec,
)
from etcray.protocol.tuning import KNOBS
from etcray.support.older_pickles import loads_older_pickles, was_named_tuple
from etcray.support.quantities import OFF, Limit, show_bytes, show_seconds
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import (
    GATEWAYS_MAX,
    HISTORY_UNREAD_BYTES_MAX,
    HISTORY_UNREAD_SECONDS_MAX,
    KIB,
    MIB,
)
from etcray_storage.protocol.types import ClusterId
from etcray_storage.query.limits import SECONDS_MAX

if TYPE_CHECKING:
    from etcray.config.restore_options import BackupMoment

F = TypeVar("F", bound=Callable[..., Any])

NODES_DEFAULT: Final = 3
_FILE: Final = text("FILE", off=OFF)
_TLS_VERSION: Final = choice(("TLS1.2", "TLS1.3"), OFF)


def _etcds(type: types.Type, help: str, default: object = "", **columns: Any) -> Any:
    """Declares a stored option that has the same name in etcd."""
    return option(type, help, default, etcd=True, stored=True, **columns)


@was_named_tuple
@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class BackupOptions:
    """Scheduled backups."""

    directory: str | None = option(
        text("DIR", OFF),
        "Make scheduled backups at this s3://, gs:// or abfs:// URL, or in this directory on the active "
        "history copy's machine; off stops them.",
        OFF,
        name="backup-dir",
        changeable=True,
    )
    every_seconds: int | None = option(
        types.INTERVAL, "Backup interval: 15m, 1h, 1d.", "1h", name="backup-every", changeable=True
    )
    keep: Limit = option(
        types.COUNT_LIMIT,
        "Number of backups to keep; off keeps all.",
        24,
        name="backup-keep",
        changeable=True,
    )
    is_continuous: bool | None = option(
        SWITCH,
        "Also back up every few seconds while anything changes.",
        "false",
        name="backup-continuous",
        changeable=True,
    )


@was_named_tuple
@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class ClientTlsOptions:
    """TLS with clients. An empty string keeps the stored value, too; OFF removes it."""

    cert_file: str | None = _etcds(
        _FILE,
        "Serve TLS with this PEM certificate, which is reloaded when it changes; off disables TLS.",
        OFF,
    )
    key_file: str | None = _etcds(_FILE, "The private key of --cert-file.")
    trusted_ca_file: str | None = _etcds(_FILE, "Require client certificates issued by these CAs.")
    client_cert_auth: bool | None = _etcds(
        SWITCH, "Require client certificates. Without --trusted-ca-file, the system's CAs are trusted."
    )
    client_cert_allowed_hostname: str | Sequence[str] | None = _etcds(
        text("HOST,...", off=OFF), "Accept only client certificates for one of these host names."
    )
    client_crl_file: str | None = _etcds(_FILE, "Revocation list for client certificates.")
    auto_tls: bool | None = _etcds(SWITCH, "Serve TLS with a generated certificate per machine.")
    tls_min_version: str | None = _etcds(_TLS_VERSION, "Minimum TLS version.", "TLS1.2")
    tls_max_version: str | None = _etcds(_TLS_VERSION, "Maximum TLS version.")
    cipher_suites: str | Sequence[str] | None = _etcds(
        text("NAME,...", off=OFF), "TLS 1.2 cipher suites, by etcd's names."
    )
    client_cert_file: str | None = _etcds(
        _FILE, "The certificate that Cluster.client() presents, if not --cert-file."
    )
    client_key_file: str | None = _etcds(_FILE, "The private key of --client-cert-file.")


@was_named_tuple
@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class ClientAuthOptions:
    """Tokens, password hashing and CORS. An empty string keeps the stored value, too."""

    auth_token: str | None = _etcds(
        types.AUTH_TOKEN,
        "The type of auth tokens. For JWT with your own key: "
        "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m.",
        setting="client_auth.token",
    )
    auth_token_ttl: int | None = _etcds(
        types.WHOLE_SECONDS,
        "A simple token expires if it is not used for this long.",
        setting="client_auth.token_ttl_seconds",
    )
    bcrypt_cost: int | None = _etcds(
        integer("4..31"),
        "bcrypt cost for new passwords; each step doubles the time.",
        setting="client_auth.bcrypt_cost",
    )
    cors: str | None = _etcds(
        text("ORIGIN,...", off=OFF, merge=types.unless_empty),
        "Origins allowed by CORS. local: the browser's machine. private: also private networks. *: all.",
        setting="client_auth.cors",
    )


@loads_older_pickles(
    *("must_exist", "cluster_id", "auto_restore"),
    *("follow", "follow_cacert", "follow_cert", "follow_key", "follow_user", "follow_password_file"),
    *("sql_memory_bytes", "sql_spill_bytes", "sql_threads", "sql_time_limit"),
    reordered=(  # 7824fbb
        *("name", "nodes", "gateways", "data_dir", "listen", "advertise_client_urls", "address"),
        *("replace_after", "history", "history_retention_seconds", "history_retention_revisions"),
        *("history_retention_bytes", "audit", "durability", "transport", "gateways_in", "tune"),
        *("heartbeat_interval", "election_timeout", "quota_backend_bytes", "quota_prefix"),
        *("auto_compaction_mode", "auto_compaction_retention", "backups", "from_snapshot", "from_backup"),
        *("members_on", "gateways_on", "leader_on", "zone_label", "replicas", "client_tls", "client_auth"),
        *("dashboard", "is_command"),
    ),
    removed={"gateways_in": "cluster_version"},
)
@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchOptions:
    # --- the cluster ---
    name: str = option(types.Type("NAME", str.strip), "Name of the cluster.", unset="default", etcd=True)
    data_dir: str = option(
        text("DIR"),
        "Data directory; each cluster has a subdirectory in it.",
        unset="./etcray-data",
        etcd=True,
    )
    must_exist: bool = option(SWITCH, "Never create the cluster: fail if no node has its data.", unset=False)
    cluster_id: str | None = option(
        types.CLUSTER_ID,
        "Start only the stored cluster with this ID, and set aside the data of others of the same name.",
    )
    address: str | None = option(
        text("ADDRESS"),
        "Join a running Ray cluster, at auto, HOST:PORT or ray://HOST:PORT, instead of starting Ray. In a "
        "Ray job the default is auto.",
    )
    runtime_env: str | Mapping[str, Any] | None = option(
        types.Type("[auto|ship|pip|off]|JSON|FILE", str.strip, python=(Mapping,), off=OFF),
        "How etcray gets to the nodes of a joined Ray cluster. auto: ship it if a node lacks it. ship: "
        "always. pip: also install its dependencies. off: never. Or a Ray runtime environment, as JSON or a "
        "YAML file.",
        "auto",
    )
    dashboard: bool = option(SWITCH, "Start Ray's dashboard.", unset=False)
    nodes: int | None = option(
        integer(),
        "Number of voting members: 1, 3, 5 or 7. With --follow and no existing Ray cluster, the "
        "default is 1.",
        NODES_DEFAULT,
        stored=True,
    )
    replicas: int | None = option(
        integer(),
        "Number of additional non-voting members, which serve serializable reads on their machines.",
        setting="replicas",
    )
    replace_after: float | None = option(
        types.SECONDS_OR_NEVER,
        "Replace a member that is missing this long, on a spare machine; 0 also disables moving members.",
        setting="replace_after_seconds",
    )
    members_on: str | Sequence[str] | None = option(
        types.NODES,
        "Ray nodes for members, by name, address, label (KEY=VALUE) or resource.",
        setting="placement.members_on",
    )
    wait_for_nodes: int | None = option(
        integer(),
        "In a joined Ray cluster, wait up to ten minutes for this many nodes that match --members-on before "
        "starting.",
        within=(1, 1000),
    )
    gateways_on: str | Sequence[str] | None = option(
        types.NODES, "Ray nodes for gateways, as for --members-on.", setting="placement.gateways_on"
    )
    leader_on: str | Sequence[str] | None = option(
        types.NODES,
        "Prefer a leader on these Ray nodes, given as for --members-on.",
        setting="placement.leader_on",
    )
    zone_label: str | None = option(
        text("KEY", off=OFF, merge=types.unless_empty),
        "The Ray node label that names a node's zone. Members are spread over zones first.",
        setting="placement.zone_label",
    )

    # --- clients ---
    listen: str | None = option(
        text("HOST:PORT,...", AUTO),
        "Addresses of the first gateway; :PORT changes only the port, and port 0 picks a free one. auto: "
        "127.0.0.1:2379, or in a joined Ray cluster port 2379 on each machine's own address. Without a host "
        "or authentication, a Ray that demands a token or a certificate serves only its own machines.",
        etcd="listen-client-urls",
        setting="client_api.listen",
    )
    gateways: int | Literal["auto"] | None = option(
        integer(reset=AUTO),
        "Number of gateways, on consecutive ports. In a joined Ray cluster, the maximum number of machines "
        "that get one. auto: 1, or one per machine.",
        setting="client_api.gateways",
        within=(1, GATEWAYS_MAX),
    )
    gateway_idle_timeout: float | str | None = option(
        dataclasses.replace(types.SECONDS_OR_NEVER, reset=AUTO),
        "In a joined Ray cluster, stop the gateway of a machine that has had no member, client or "
        "other work for this long, so that the autoscaler can remove the machine. 0: never. auto: 30s "
        "if Ray has an autoscaler, else 0.",
        setting="client_api.gateway_idle_seconds",
    )
    advertise_client_urls: str | Sequence[str] | None = _etcds(
        text("URL,...", AUTO, off=AUTO),
        "Client URLs to advertise, one per gateway. auto: the addresses of the gateways.",
        setting="client_api.advertise_client_urls",
    )
    listen_client_http_urls: str | None = _etcds(
        text("URL,...", OFF),
        "Additional addresses for clients. Like those of --listen, they serve both HTTP and gRPC.",
        setting="client_api.listen_client_http_urls",
    )
    listen_metrics_urls: str | None = _etcds(
        text("URL,...", OFF),
        "Additional addresses that serve only /metrics, /health, /livez and /readyz.",
        setting="client_api.listen_metrics_urls",
    )
    listen_sql: str | None = option(
        text("HOST:PORT,...", OFF),
        "Serve read-only SQL over the PostgreSQL protocol at these addresses, for psql, JDBC or Grafana.",
        setting="client_api.listen_sql",
    )
    max_txn_ops: int | None = _etcds(
        integer(),
        "Maximum number of operations in a transaction.",
        setting="client_api.max_txn_ops",
        within=(2, 1_000_000),
    )
    max_request_bytes: int | None = _etcds(
        types.SIZE,
        "Maximum size of a request.",
        setting="client_api.max_request_bytes",
        within=(KIB, 10 * MIB),
    )
    watch_progress_notify_interval: float | None = _etcds(
        types.SECONDS,
        "Interval of progress notifications to idle watchers that asked for them.",
        setting="client_api.watch_progress_seconds",
        within=(0.1, 86_400),
    )
    client_tls: ClientTlsOptions = ClientTlsOptions()
    client_auth: ClientAuthOptions = ClientAuthOptions()

    # --- replication ---
    transport: str | None = option(
        types.TRANSPORT,
        "How the actors exchange messages. ray: by actor calls, which need no extra ports. direct: "
        "over their own sockets, which is faster.",
        setting="transport",
    )
    transport_ports: tuple[int, int] | Literal["off"] | None = option(
        types.PORTS,
        "TCP ports that members may listen on with --transport direct; off lets the system choose.",
        setting="transport_ports",
    )
    durability: str | None = option(
        choice(("synced", "written")),
        "synced: a write is acknowledged once a majority has it on disk. written: once it is in their page "
        "cache, so a power loss can lose it.",
        "synced",
        stored=True,
    )
    heartbeat_interval: int | None = _etcds(
        types.MILLISECONDS,
        "Interval of the leader's heartbeats. Raise it if members are far apart.",
        DEFAULT_TIMING.heartbeat_ms,
    )
    election_timeout: int | None = _etcds(
        types.MILLISECONDS,
        "How long followers wait for the leader before an election; at least five heartbeat intervals.",
        DEFAULT_TIMING.election_ms,
    )
    tune: Mapping[str, int] = option(
        types.NUMBERS,
        f"Set a tuning parameter for experiments; may be repeated. Names: {', '.join(KNOBS)}.",
        unset={},
        stored=True,
    )
    cluster_version: int | None = option(
        integer(),
        "The commands and file formats that the cluster may use. A version below the newest implies "
        "--hold-cluster-version. The version cannot be lowered.",
        setting="upkeep.cluster_version",
        changeable=True,
        within=(versions.FLOOR, versions.NEWEST),
        if_too_low="Leave the option out: a start raises an older cluster, after which you cannot roll back "
        f"to a release that lacks version {versions.FLOOR}",
    )

    # --- quotas and compaction ---
    quota_backend_bytes: Limit = _etcds(
        types.QUOTA,
        "Raise the NOSPACE alarm and refuse puts when a member's data exceeds this size, such as 8G. 0: the "
        "default. off or -1: no quota.",
        setting="upkeep.quota_bytes",
        changeable=True,
    )
    cache_bytes: int | str | None = option(
        types.SIZE,
        "Memory in each member for cached values, such as 2G. Other values are read from disk.",
        setting="cache_bytes",
    )
    quota_prefix: Sequence[str] = option(
        types.PREFIX_SIZES,
        "Limit the size of the keys and values under a prefix: /jobs/=500M, or /jobs/=off; may be repeated.",
        unset=(),
        setting="upkeep.prefix_quotas",
        changeable=True,
    )
    auto_compaction_mode: str | None = _etcds(
        choice(("periodic", "revision")),
        "Whether --auto-compaction-retention is a duration or a number of revisions.",
        "periodic",
        changeable=True,
    )
    auto_compaction_retention: str | None = _etcds(
        text("RETENTION", off="0"),
        "What automatic compaction keeps: a duration (1h30m, or a number of hours) or a number of revisions. "
        "auto: as much as the quota and the memory allow. 0: everything. Compacted revisions remain in SQL.",
        "auto",
        changeable=True,
    )

    # --- the history ---
    history: bool | None = option(
        SWITCH,
        "Keep all revisions for SQL and backups. Members retain compacted revisions until the history has "
        f"read them, for at most {show_seconds(HISTORY_UNREAD_SECONDS_MAX)} and "
        f"{show_bytes(HISTORY_UNREAD_BYTES_MAX)}.",
        setting="has_history",
    )
    history_replicas: int | None = option(
        integer(),
        "Number of copies of the history, each on another node that has a member.",
        setting="history.replicas",
        within=(1, HISTORY_REPLICAS_MAX),
        changeable=True,
    )
    history_retention_seconds: Limit = option(
        types.AGE_LIMIT,
        "Drop history older than this: 90d, 12h, 30m, 45s, or off.",
        setting="history.retention_seconds",
        name="history-retention-age",
        changeable=True,
    )
    history_retention_revisions: Limit = option(
        types.COUNT_LIMIT,
        "Keep this many revisions of history, or off.",
        setting="history.retention_revisions",
        changeable=True,
    )
    history_retention_bytes: Limit = option(
        types.SIZE_LIMIT,
        "Keep this much history: 500M, 20G, or off.",
        setting="history.retention_bytes",
        changeable=True,
    )
    history_redact: Sequence[str] = option(
        types.PREFIXES,
        "Keep no values under this prefix in the history, and remove those it has; may be repeated. "
        "Backups still have the current values. PREFIX=off stops redacting one prefix, and off stops "
        "all redacting.",
        unset=(),
        setting="history.redact",
        changeable=True,
    )
    follow: str | Sequence[str] | None = option(
        text("HOST:PORT,..."),
        "Make a new cluster a read-only copy of the etcd at these endpoints, and keep it current.",
        setting="source.endpoints",
    )
    follow_cacert: str | None = option(
        types.PATH, "CA certificates to verify the etcd of --follow.", setting="source.cacert"
    )
    follow_cert: str | None = option(
        types.PATH, "Client certificate for the etcd of --follow.", setting="source.cert"
    )
    follow_key: str | None = option(types.PATH, "The private key of --follow-cert.", setting="source.key")
    follow_user: str | None = option(
        text("NAME", OFF),
        "User at the etcd of --follow; must be able to read all keys.",
        setting="source.user",
    )
    follow_password_file: str | None = option(
        types.PATH, "A file with the password of --follow-user.", setting="source.password_file"
    )
    sql_memory_bytes: int | str | None = option(
        types.SIZE,
        "Memory for one SQL query, such as 2G. Three queries run at once.",
        setting="query_limits.memory_bytes",
        within=(64 * MIB, MIB * MIB),
    )
    sql_spill_bytes: int | str | None = option(
        types.SIZE,
        "Temporary files for one SQL query that exceeds its memory; 0 for none.",
        setting="query_limits.spill_bytes",
        within=(0, MIB * MIB),
    )
    sql_threads: int | None = option(
        integer(), "Threads for one SQL query.", setting="query_limits.threads", within=(1, 64)
    )
    sql_time_limit: int | str | None = option(
        types.INTERVAL,
        "The longest timeout that a SQL query may have, such as 1h.",
        setting="query_limits.seconds",
        within=(1, SECONDS_MAX),
    )
    audit: Limit = option(
        types.SIZE_LIMIT,
        "Record client requests in the SQL table `requests`, and keep the newest records up to this "
        "size: 256M, or off.",
        setting="history.audit_bytes",
    )
    backups: BackupOptions = BackupOptions()

    # --- restoring ---
    auto_restore: bool = option(
        SWITCH,
        "If no node has the cluster's data, restore the newest backup in --backup-dir; if there is none, "
        "create the cluster.",
        unset=False,
    )
    from_snapshot: str | None = option(
        text("FILE"),
        "Restore a new cluster from a file of `etcdctl snapshot save` (plain, gzip or zip), or from a "
        "stopped etcd's member/snap/db.",
    )
    from_backup: BackupMoment | str | None = option(
        text("DIR", python=(tuple,)),
        "Restore a new cluster from the newest backup in a directory or at a URL of `etcray backup`.",
    )
    at: str | datetime | None = option(
        text("TIME"), "Restore --from-backup to this time: '2026-12-20 11:55'."
    )
    at_revision: int | None = option(integer("REVISION"), "Restore --from-backup to this revision.")
    bump_revision: int | None = option(
        integer(),
        "With --from-backup or --from-snapshot, add exactly N to the revision; requires --mark-compacted. 0 "
        "keeps the revision. By default a restore raises it beyond all that were issued, unless it imports "
        "a snapshot of etcd.",
        within=(0, 10**18),
    )
    mark_compacted: bool = option(
        SWITCH,
        "Mark the bumped revision as compacted, so that clients with old watches read their keys again.",
        unset=False,
    )
    accept_data_loss: bool = option(
        SWITCH,
        "Restore an older state if the newest backup or snapshot is damaged. With --auto-restore, do not "
        "wait for nodes whose disks may have newer data.",
        unset=False,
    )

    is_command: bool = False
    """True if `etcray up` launches the cluster, and not a Python program."""
    placed_gateways: tuple[GatewaySpec, ...] = ()
    """Gateways to use instead of those derived from `listen`. Experiments place several per machine."""

    # --- later fields, which pickles need at the end ---
    follow_drop_values: Sequence[str] = option(
        types.DROPPED_PREFIXES,
        "Drop the values under this prefix as they arrive from the etcd of --follow, keeping only "
        "keys, revisions and times; may be repeated. Only for a new copy.",
        unset=(),
        setting="source.drop_values",
        listed_after="follow-password-file",
    )
    follow_catch_up: str | None = option(
        types.CATCH_UP,
        "How to catch up when far behind the etcd of --follow. snapshot: read its snapshot. skip: "
        "leave a gap. auto: try snapshot, then skip. watch: use a watch, which can block that etcd's "
        "writes.",
        setting="source.catch_up",
        listed_after="follow-drop-values",
    )
    hold_cluster_version: bool | None = option(
        SWITCH,
        "Do not raise the cluster version after an upgrade, so that a rollback stays possible.",
        setting="upkeep.is_version_held",
        changeable=True,
        listed_after="cluster-version",
    )
    take_over: bool = option(
        SWITCH,
        "Start even though the cluster still runs. If it runs in this Ray, become its launcher. If it "
        "runs elsewhere, take over its --backup-dir, after which it refuses writes. Do not put it in "
        "a configuration file.",
        unset=False,
        listed_after="auto-restore",
    )
    is_restart: bool = False
    """True if `etcray up` starts its cluster again, after its Ray has died."""
    history_retention_prefix: Sequence[str] = option(
        types.PREFIX_AGES,
        "Keep the history under a prefix for its own time: /cache/=1d, or /config/=forever, which exempts it "
        "from all limits; may be repeated. The longest prefix counts. PREFIX=off removes one, and off all.",
        unset=(),
        setting="history.retention_prefixes",
        changeable=True,
        listed_after="history-retention-bytes",
    )

    @property
    def has_past(self) -> bool:
        """Whether a new cluster is restored from a snapshot or a backup."""
        return self.from_snapshot is not None or self.from_backup is not None


BLANK_SPEC: Final = ClusterSpec(
    name="", token="", cluster_id=ClusterId(0), members=(), gateways=(), history=HistorySpec(directory="")
)
"""A spec with the default of every setting."""


def _rows(group: Any, path: tuple[str, ...] = ()) -> Iterator[Option]:
    for field in dataclasses.fields(group):
        if dataclasses.is_dataclass(field.default):
            yield from _rows(field.default, (*path, field.name))
        elif (row := field.metadata.get(types.ROW)) is not None:
            yield dataclasses.replace(
                row,
                name=row.name or field.name.replace("_", "-"),
                path=(*path, field.name),
                default=row.show(attrgetter(row.setting)(BLANK_SPEC)) if row.setting else row.default,
            )


def _in_order(rows: Iterable[Option]) -> list[Option]:
    listed: list[Option] = []
    for row in rows:
        names = [one.name for one in listed]
        listed.insert(names.index(row.listed_after) + 1 if row.listed_after else len(listed), row)
    return listed


OPTIONS: Final[Mapping[str, Option]] = {row.name: row for row in _in_order(_rows(LaunchOptions))}
"""All options, by flag name without the leading dashes."""
RESTORING: Final = tuple(OPTIONS)[tuple(OPTIONS).index("from-snapshot") :]
"""The names of the restore options, which come last in the table."""
UNSET: Final = LaunchOptions()
_GROUPS: Final = tuple(dict.fromkeys(row.path[0] for row in OPTIONS.values() if len(row.path) > 1))
_KEYWORDS: Final = {row.path[0]: row for row in OPTIONS.values() if len(row.path) == 1} | {
    row.keyword: row for row in OPTIONS.values()
}


def value_of(options: LaunchOptions, row: Option) -> Any:
    return reduce(getattr, row.path, options)


def with_value(group: Any, path: Sequence[str], value: object) -> Any:
    """A copy of the options in which the field at `path` has that value."""
    inner = with_value(getattr(group, path[0]), path[1:], value) if path[1:] else value
    return dataclasses.replace(group, **{path[0]: inner})


def without(options: LaunchOptions, names: Iterable[str]) -> LaunchOptions:
    """A copy of the options in which these are left out."""
    for name in names:
        options = with_value(options, OPTIONS[name].path, value_of(UNSET, OPTIONS[name]))
    return options


def options_from(keywords: Mapping[str, Any], *, is_command: bool = False) -> LaunchOptions:
    """Builds the options from keywords of `Cluster.launch`. Each value is a Python value or the flag's text;
    None counts as omitted. Raises OptionsError, or TypeError for an unknown name."""
    groups = {name: keywords[name] for name in _GROUPS if keywords.get(name) is not None}
    options = LaunchOptions(**groups, is_command=is_command)
    grouped = [(row.keyword, value_of(options, row)) for row in OPTIONS.values() if row.path[0] in groups]
    for keyword, value in (*grouped, *keywords.items()):
        if (row := _KEYWORDS.get(keyword)) is None and keyword not in _GROUPS:
            advice = "".join(f": did you mean {near}?" for near in get_close_matches(keyword, _KEYWORDS, 1))
            raise TypeError(f"unknown option {keyword!r}{advice}")
        if row is not None and value is not None:
            options = with_value(options, row.path, row.read(value))
    return options


def taking_all_options(function: F) -> F:
    """Lists the options in the signature of a function with `**options`, for `help()` and completion."""
    signature = inspect.signature(function)
    own = [one for one in signature.parameters.values() if one.kind is not one.VAR_KEYWORD]
    names = [name for name in (*_KEYWORDS, *_GROUPS) if name not in signature.parameters]
    more = [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None) for name in names]
    function.__signature__ = signature.replace(parameters=[*own, *more])  # type: ignore[attr-defined]
    return function
