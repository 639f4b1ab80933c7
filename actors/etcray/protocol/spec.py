"""A cluster's desired state, as plain data. It has four parts, each with its own lifetime and owner:
`Identity`, `Settings`, `Hints` and `Launch`. `ClusterSpec` is the form in which they are stored together.

This module uses neither Ray nor the disk. IDs are deterministic: they are derived from the cluster's name and
token, as etcd derives its IDs from the peer URLs and the token.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import asdict, replace

from etcray.protocol.erasing import StoredErasure
from etcray.protocol.tuning import Tuning
from etcray_storage.lineage import Ancestor
from etcray_storage.migrations import cluster_file
from etcray_storage.protocol import versions
from etcray_storage.protocol.limits import (
    CACHE_BYTES,
    MIB,
    REQUEST_BYTES_MAX,
    WATCH_POLLS_MAX,
    WATCH_POLLS_MIN,
)
from etcray_storage.protocol.types import NOBODY, ClusterId, MemberId
from etcray_storage.query.limits import QueryLimits

_Part = TypeVar("_Part", bound=msgspec.Struct)

RAY_NAMESPACE: Final = "etcray"
"""The Ray namespace of all actors of all clusters. An actor's name begins with its cluster's name."""


VOTERS: Final = (1, 3, 5, 7)
"""The allowed numbers of voters. An even number tolerates no more failures than the odd number below it."""
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""The valid names of clusters and members."""


class NodePin(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies a machine. Ray's node ID cannot, because it changes whenever Ray restarts on the node.

    A gateway's pin is the machine that it listens on. The pin of a member or the history is the machine where
    its directory was last opened. That is only a hint, since every node is searched for the directory."""

    hostname: str
    address: str
    """Chooses among several nodes with the same hostname."""
    node_name: str = ""
    """The value of `ray start --node-name`; if set, only a node of that name matches. Empty if the node has
    no name, in which case Ray names it by its address."""
    is_exact: bool = False
    """The address must match too, not only the hostname, because the actor binds that address."""

    @property
    def name(self) -> str:
        """The node's name in messages."""
        return self.node_name or self.address


class MinimumState(msgspec.Struct, frozen=True, kw_only=True):
    """The state that a member is known to have reached. A directory that is behind it is an outdated copy."""

    incarnation: int = 0
    term: int = 0
    """The member may have voted in any term up to this one."""
    index: int = 0
    """The member has acknowledged the committed entries up to this index."""


class MemberSpec(msgspec.Struct, frozen=True, kw_only=True):
    id: MemberId
    name: str
    data_directory: str
    """An absolute path. Only this member's incarnations ever open it."""
    pin: NodePin | None = None
    """None means the supervisor's node, which is the only node in a Ray that etcray started."""
    joining: bool = False
    """The member has never opened its directory, because it is a late founder or was added, so it may start
    empty. Any other member of a formed cluster with an empty directory has lost its votes and its log."""
    is_replica: bool = False
    """The member only serves reads, and never votes."""
    minimum: MinimumState = MinimumState()
    """Kept only for members with a pin."""
    is_drained: bool = False
    """Whether the member's last node was drained. It is then replaced only on a node that keeps the members
    as well spread."""


class Founder(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the cluster's initial membership."""

    id: MemberId
    name: str


class Intent(msgspec.Struct, frozen=True):
    """Marks a learner that is to become a voter, and says why. It is stored before the learner is added."""

    member: MemberId
    """The ID is NOBODY if the voter in `replaces` is removed, or about to be, and no successor votes yet."""
    replaces: MemberId = NOBODY
    """The lost or drained voter that the learner replaces."""
    moves: MemberId = NOBODY
    """The healthy voter that this member takes over from."""
    is_asked: bool = False
    """An operator asked for the move, so it need not improve the spread."""


class GatewaySpec(msgspec.Struct, frozen=True, kw_only=True):
    index: int
    host: str
    """The host that the gateway binds."""
    port: int
    pin: NodePin | None = None
    """See `MemberSpec.pin`. An exact pin marks the gateway that a `GatewayPlan` gives that machine."""
    also: str = ""
    """A second host to bind, if the port is free there."""
    reached: str = ""
    """The host at which other machines reach the gateway, if it differs from `host`."""
    advertised: str = ""
    """HOST:PORT from `--advertise-client-urls`, if given; with https:// if that endpoint uses TLS."""
    is_secure: bool = False
    """The gateway serves TLS."""

    @property
    def key(self) -> str:
        """Identifies the gateway for as long as the cluster runs."""
        return self.pin.address if self.pin is not None and self.pin.is_exact else str(self.index)

    @property
    def name(self) -> str:
        return f"gateway{self.key}" if self.key.isdecimal() else f"gateway-{self.key}"

    @property
    def address(self) -> str:
        """The HOST:PORT at which the Ray nodes reach the gateway."""
        return endpoint_of(self.reached or self.host, self.port)

    @property
    def endpoint(self) -> str:
        """The advertised HOST:PORT, with https:// in front if clients must use TLS."""
        told = self.advertised or self.address
        return f"https://{told}" if self.is_secure and not told.startswith("https://") else told

    @property
    def url(self) -> str:
        """The endpoint, always with its scheme."""
        return self.endpoint if self.endpoint.startswith("https://") else f"http://{self.endpoint}"


class GatewayPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A gateway on each machine of a joined Ray, all on one port."""

    host: str
    """A wildcard address, or empty if each gateway binds its machine's own address."""
    port: int
    limit: int
    """The maximum number of gateways."""
    client_urls: tuple[str, ...] = ()
    """The HOST:PORTs from `--advertise-client-urls`, if given."""
    is_secure: bool = False
    """The gateways serve TLS."""


class Placement(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes of a joined Ray on which members and gateways may run. Kept until a launch changes it."""

    members_on: tuple[str, ...] = ()
    """Members run on Ray nodes that match one of these selectors; see `supervisor.placement.matching`. Empty:
    any node."""
    gateways_on: tuple[str, ...] = ()
    leader_on: tuple[str, ...] = ()
    """Selects the preferred nodes for the leader, provided that one has a voter. Empty: no preference."""
    zone_label: str = "ray.io/availability-zone"
    """The Ray node label that names a node's zone; by default Ray's own. Members are spread over zones
    first."""


HISTORY_NAME: Final = "history"
"""The name of the history actor, and of its directory next to the members' directories."""
HISTORY_REPLICAS: Final = 2
HISTORY_REPLICAS_MAX: Final = 3


class BackupPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The schedule of the history's automatic backups."""

    directory: str
    """The URL of an object store, or an absolute path on the machine of the active copy."""
    every_seconds: int
    keep: int | None = None
    """The number of backups to keep; None keeps all."""
    is_continuous: bool = False
    """Also back up every few seconds while anything changes."""

    def is_overdue(self, age_seconds: float) -> bool:
        """Whether the newest backup is too old. The next one may take one interval, and at least a minute."""
        interval = 0 if self.is_continuous else self.every_seconds
        return age_seconds > interval + max(interval, 60)


class HistorySpec(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the history, which all of its copies share."""

    directory: str
    """The absolute path of the first copy. Each actor receives a spec with its own path here."""
    pin: NodePin | None = None
    """See `MemberSpec.pin`."""
    retention_seconds: int | None = None
    """Rows younger than this are kept; None keeps all. The retention limits persist across launches."""
    retention_revisions: int | None = None
    """The number of newest revisions to keep."""
    retention_bytes: int | None = None
    """The approximate size to keep on disk."""
    backups: BackupPlan | None = None
    """The backup schedule; None if backups are made only on request."""
    audit_bytes: int | None = None
    """The size limit of the audit log of client requests; None disables the log. Persists across launches."""
    redact: tuple[str, ...] = ()
    """Prefixes whose values the history does not store."""
    erasures: tuple[StoredErasure, ...] = ()
    """The erasures that were stored before cluster version 9. The history adds them to the log."""
    replicas: int = HISTORY_REPLICAS
    """The number of copies to keep, at most one per node that has a member."""
    retention_prefixes: tuple[tuple[str, int | None], ...] = ()
    """The seconds that replace `retention_seconds` under each prefix. None exempts it from all limits."""


class CatchUp(StrEnum):
    """How a copy takes a long backlog of its source's revisions."""

    AUTO = "auto"
    """The copy reads the backlog from a snapshot if it can get one, and otherwise skips it."""
    SNAPSHOT = "snapshot"
    SKIP = "skip"
    WATCH = "watch"


class SourceSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The etcd of which this cluster is a read-only copy. Files are absolute paths on the history's nodes."""

    endpoints: str = ""
    """The source's endpoints, separated by commas; empty if the cluster follows no etcd."""
    cacert: str = ""
    cert: str = ""
    key: str = ""
    user: str = ""
    password_file: str = ""
    drop_values: tuple[str, ...] = ()
    """Values under these prefixes are dropped on arrival."""
    catch_up: CatchUp = CatchUp.AUTO


class HistoryCopy(msgspec.Struct, frozen=True, kw_only=True):
    """One history actor. Its directory has the same name, and is next to the members' directories."""

    name: str
    pin: NodePin | None = None


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    """Raft's timers. Pre-vote makes a short election timeout safe: a member that missed some
    heartbeats cannot depose a leader that the majority still hears."""

    heartbeat_ms: int = 100
    election_ms: int = 600
    """An election starts after a random time between this and twice this without a leader."""

    @property
    def heartbeat_seconds(self) -> float:
        return self.heartbeat_ms / 1000

    @property
    def election_seconds(self) -> float:
        return self.election_ms / 1000


DEFAULT_TIMING: Final = Timing()


class Upkeep(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for quotas, automatic compaction and the cluster version. 0 disables a limit."""

    quota_bytes: int = 0
    """The disk space that keys may use on a member, not counting space that compaction can reclaim."""
    keep_seconds: int = 0
    """Periodic compaction: revisions older than this are compacted."""
    keep_revisions: int = 0
    """Compaction by revision: this many of the newest revisions are kept."""
    prefix_quotas: tuple[tuple[str, int], ...] = ()
    """Sorted pairs of a prefix and the size limit, in bytes, of the keys and values under it."""
    cluster_version: int = versions.NEWEST
    """The leader raises the cluster version to this, once all members support it."""
    is_by_revision: bool = False
    """Remembers `--auto-compaction-mode revision` while compaction is disabled."""
    is_version_held: bool = False
    """The supervisor does not raise `cluster_version` beyond `versions.FLOOR` after an upgrade."""
    keeps_all: bool = False
    """A retention of 0 was asked for: as in etcd, only clients compact."""

    @property
    def compacts_when_needed(self) -> bool:
        """Whether the leader compacts when old revisions press on the quota or on memory."""
        return not (self.keeps_all or self.keep_seconds or self.keep_revisions)


NO_UPKEEP: Final = Upkeep()
DEFAULT_UPKEEP: Final = Upkeep(quota_bytes=2048 * MIB)
"""The default quota is the same as etcd's."""


class ClientTls(msgspec.Struct, frozen=True, kw_only=True):
    """The gateways' TLS settings for clients, named after etcd's flags. Files are absolute paths, the same on
    each machine with a gateway. Their contents never leave that machine."""

    cert_file: str
    key_file: str
    is_made: bool = False
    """Each machine generates its own certificate (`--auto-tls`)."""
    trusted_ca_file: str = ""
    """Clients need a certificate from these CAs. If empty, `client_cert_auth` uses the system's CAs."""
    client_cert_auth: bool = False
    allowed_hostnames: tuple[str, ...] = ()
    """A client's certificate must name one of these hosts. Empty: any host."""
    crl_file: str = ""
    min_version: str = "TLS1.2"
    max_version: str = ""
    """The highest TLS version; empty for the newest."""
    cipher_suites: tuple[str, ...] = ()
    """The allowed cipher suites; empty for the system's default."""
    client_cert_file: str = ""
    """The certificate that the cluster's own clients present. Empty: `cert_file`."""
    client_key_file: str = ""

    @property
    def asks_for_certificates(self) -> bool:
        """As in etcd, a trusted CA file alone makes client certificates mandatory."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


class Authority(msgspec.Struct, frozen=True):
    """The cluster's own CA, as PEM text; see `runtime.authority`."""

    cert: str
    key: str

    def __repr__(self) -> str:
        """Omits the private key."""
        return "Authority(...)"


class Secrets(msgspec.Struct, frozen=True):
    """The fields of a spec that a listener on the network must not learn."""

    token: str
    authority: Authority | None = None

    def __repr__(self) -> str:
        return "Secrets(...)"

    @property
    def fingerprint(self) -> bytes:
        return hashlib.sha256(msgspec.msgpack.encode(self)).digest()


class ClientAuth(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for authentication and CORS, named after etcd's flags."""

    token: str = "simple"
    """The value of `--auth-token`: `simple` or `jwt,...`. Key paths are absolute, and the same on each
    machine."""
    token_ttl_seconds: int = 300
    bcrypt_cost: int = 10
    cors: str = "local"
    """The comma-separated origins that CORS allows; see `gateway.http.origins`."""


DEFAULT_AUTH: Final = ClientAuth()


TXN_OPS_MAX: Final = 128
"""The default limit on the length of each list in a transaction: compare, success and failure."""


class ClientApi(msgspec.Struct, frozen=True, kw_only=True):
    """The gateways' addresses and request limits, named after the options. Empty or None: the default."""

    listen: str = ""
    gateways: int | None = None
    advertise_client_urls: str = ""
    listen_client_http_urls: str = ""
    listen_metrics_urls: str = ""
    listen_sql: str = ""
    max_txn_ops: int = TXN_OPS_MAX
    max_request_bytes: int = REQUEST_BYTES_MAX
    watch_progress_seconds: float = 600.0
    gateway_idle_seconds: float | None = None
    """The gateway of an idle machine is stopped after this long. 0: never. None: a default that applies only
    with an autoscaler."""


class ListenAddress(msgspec.Struct, frozen=True, kw_only=True):
    """An address that a gateway binds."""

    host: str
    port: int
    is_secure: bool = True
    """Whether this port uses TLS if the cluster does."""
    is_metrics: bool = False
    """Whether this port serves only metrics and health checks."""
    is_sql: bool = False
    """Whether this port speaks the PostgreSQL protocol."""

    @property
    def endpoint(self) -> str:
        return endpoint_of(self.host, self.port)


class Transport(StrEnum):
    """The transport for messages between a cluster's actors; see `etcray.transport`."""

    RAY = "ray"
    DIRECT = "direct"


class _SettingsFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields that `Settings` and `ClusterSpec` have in the same form."""

    placement: Placement = Placement()
    replace_after_seconds: float = 60.0
    """A member whose Ray node has been gone for this long is replaced on another node; 0: never."""
    replicas: int = 0
    """The number of additional non-voting members, which serve reads."""
    transport: Transport = Transport.RAY
    transport_ports: tuple[int, int] | None = None
    """The first and the last TCP port that members may listen on with DIRECT. None: the system chooses."""
    timing: Timing = DEFAULT_TIMING
    tuning: Tuning = Tuning()
    cache_bytes: int = CACHE_BYTES
    upkeep: Upkeep = DEFAULT_UPKEEP
    client_tls: ClientTls | None = None
    """None: clients connect without TLS. Once enabled, TLS stays on until a launch explicitly disables it."""
    authority: Authority | None = None
    """Generated by the first launch with TLS, and as secret as the token. None: TLS ends at the gateways."""
    client_auth: ClientAuth = DEFAULT_AUTH
    client_api: ClientApi = ClientApi()
    extra_addresses: tuple[ListenAddress, ...] = ()
    """The first gateway's addresses other than its main one, derived from `client_api`."""
    has_history: bool = True
    query_limits: QueryLimits = QueryLimits()
    source: SourceSpec = SourceSpec()
    history_copies: tuple[HistoryCopy, ...] = ()
    """Maintained by the supervisor; empty while there is only one copy. Use `history_copies.copies_of`."""
    last_history_copy: int = 1
    """The highest number in the name of a copy so far."""
    intents: tuple[Intent, ...] = ()
    launch_id: str = ""
    """A random value for the last start whose options the settings include."""
    launch_changes: tuple[str, ...] = ()
    """One line for each setting that those options changed."""


class Settings(_SettingsFields, frozen=True, kw_only=True):
    """Every stored option, and the supervisor's progress. The Raft log holds them, and they change by a
    compare-and-swap there; see `supervisor.settings`."""

    history: HistorySpec = HistorySpec(directory="")
    """The history's settings, also while it is off. They have no directory, pin or erasures."""


class Overrides(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of `Upkeep` that get a cluster out of trouble, and so take effect without a quorum."""

    settings_version: int
    """The overrides expire once the log has a later version of the settings than this."""
    quota_bytes: int
    prefix_quotas: tuple[tuple[str, int], ...]
    cluster_version: int
    is_version_held: bool

    def applied_to(self, upkeep: Upkeep, settings_version: int = 0) -> Upkeep:
        """Override the `upkeep` that the log has at this version, unless the overrides have expired."""
        fields = asdict(self)
        return upkeep if settings_version > fields.pop("settings_version") else replace(upkeep, **fields)


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """Says which cluster this is. Only a creation, a restore or a recovery sets it."""

    name: str
    token: str
    """A random value, so that clusters of the same name get different IDs."""
    cluster_id: ClusterId
    founders: tuple[Founder, ...]
    """The initial membership, which never changes."""
    founding_version: int
    """The highest cluster version of the release that created the cluster, which every member supports."""
    epoch: int
    """Incremented by `etcray recover`. The cluster ID depends on it, so the recovered cluster rejects lost
    members that come back."""
    ancestors: tuple[Ancestor, ...]
    """The clusters from which this one was restored or recovered."""
    first_backup: tuple[str, int] | None
    """The location and the generation of the backup that `--auto-restore` wrote before the first start."""


class Hints(msgspec.Struct, frozen=True, kw_only=True):
    """What is needed to reach a quorum, and so cannot come from the log. `supervisor.spec_store` changes the
    hints, and every member keeps a copy, which may be outdated."""

    members: tuple[MemberSpec, ...]
    formed: bool
    """True once a majority of the founders have opened their directories. From then on, a member with an
    empty directory has lost its votes and its log, unless it is `joining`: its actor refuses to open it."""
    version: int
    """Orders the copies. It is incremented whenever a start or the supervisor writes `cluster.json`."""


class EarlierLaunch(msgspec.Struct, frozen=True):
    """A start before this one, with its `launch_id` and `launch_options`."""

    id: str
    options: str = ""


class Launch(msgspec.Struct, frozen=True, kw_only=True):
    """What belongs to one start. The launcher gives it to the supervisor, and the next start replaces it."""

    launch_id: str
    launch_options: str
    """The stored options that the start was given; see `config.settings.encode_changes`."""
    launch_changes: tuple[str, ...]
    gateways: tuple[GatewaySpec, ...]
    gateway_plan: GatewayPlan | None
    """Without a plan, `gateways` is fixed, and new machines get no gateway."""
    is_ray_readable: bool
    """Ray's traffic may cross a network unencrypted."""
    earlier_launches: tuple[EarlierLaunch, ...] = ()
    """The last start that the log is known to have, and then those that may have had no quorum. Empty once
    the log has this start."""


class ClusterSpec(_SettingsFields, frozen=True, kw_only=True):
    """The four parts of a cluster, as `cluster.json` stores them and as a new actor receives them. Its
    settings are a cache of the log's. The fields are not nested, because earlier releases read them too.

    The defaults are those of a new cluster. A spec from an earlier release may lack fields, which then need
    other values; see `etcray_storage.migrations.cluster_file`."""

    name: str
    token: str
    cluster_id: ClusterId
    founders: tuple[Founder, ...] = ()
    founding_version: int = versions.FIRST
    epoch: int = 0
    ancestors: tuple[Ancestor, ...] = ()
    first_backup: tuple[str, int] | None = None

    members: tuple[MemberSpec, ...]
    formed: bool = False
    version: int = 0

    settings_version: int = 0
    """The version of the log's settings that this spec caches."""
    history: HistorySpec | None = None
    """None: the history is off, and `history_before` has its settings. Its directory is kept."""
    history_before: HistorySpec | None = None

    launch_options: str = ""
    earlier_launches: tuple[EarlierLaunch, ...] = ()
    gateways: tuple[GatewaySpec, ...]
    gateway_plan: GatewayPlan | None = None
    is_ray_readable: bool = False
    withholds_secrets: bool = False
    """Encoding and pickling leave out the token and the CA, and the receiver looks them up. Set on every such
    Ray, also without TLS: the token never changes, and decrypts the key of a CA that is generated later."""

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Ray pickles the arguments and results of tasks."""
        return (decode_spec, (encode_spec(self),)) if self.withholds_secrets else super().__reduce__()

    @property
    def identity(self) -> Identity:
        return _part(Identity, self)

    @property
    def settings(self) -> Settings:
        history = replace(stored_history(self), directory="", pin=None, erasures=())
        return _part(Settings, self, history=history, has_history=self.history is not None)

    @property
    def overrides(self) -> Overrides:
        return _part(Overrides, self.upkeep, settings_version=self.settings_version)

    @property
    def hints(self) -> Hints:
        return _part(Hints, self)

    @property
    def launch(self) -> Launch:
        return _part(Launch, self)

    def with_hints(self, hints: Hints) -> ClusterSpec:
        return replace(self, **asdict(hints))

    def with_settings(self, settings: Settings) -> ClusterSpec:
        """A history that these settings turn on is placed with the first member."""
        own = stored_history(self)
        history = replace(settings.history, directory=own.directory, pin=own.pin, erasures=own.erasures)
        spec = replace(
            self, withholds_secrets=self.is_ray_readable, **asdict(_part(_SettingsFields, settings))
        )
        if not settings.has_history:
            return replace(spec, history=None, history_before=history)
        if self.history is None:
            directory = f"{cluster_directory(self)}/{HISTORY_NAME}"
            history = replace(history, directory=directory, pin=self.members[0].pin)
        return replace(spec, history=history)

    @property
    def age(self) -> tuple[int, int]:
        """Orders the specs of one cluster: the newest has the highest value."""
        return self.epoch, self.version

    @property
    def nodes(self) -> int:
        """The number of members that are not read replicas: the voters, and the learners."""
        return len([member for member in self.members if not member.is_replica])

    def extra_addresses_of(self, gateway: GatewaySpec) -> list[ListenAddress]:
        """Gateways on one machine take consecutive ports, and only the first has the metrics addresses."""
        offset = gateway.index if self.gateway_plan is None else 0
        return [
            replace(address, port=address.port + offset)
            for address in self.extra_addresses
            if not (offset and address.is_metrics)
        ]


def as_founders(members: Iterable[MemberSpec]) -> tuple[Founder, ...]:
    return tuple(Founder(id=member.id, name=member.name) for member in members)


def _part(kind: type[_Part], source: object, **given: object) -> _Part:
    """Build a struct, and take the fields that are not given from the attributes of `source`."""
    names = [name for name in kind.__struct_fields__ if name not in given]
    return kind(**{name: getattr(source, name) for name in names}, **given)


secret_finders: Final[list[Callable[[bytes, str, str, bytes], Secrets]]] = []
"""`etcray.runtime` registers `spec_secrets.find`, which does I/O and so cannot be in this package."""


def encode_spec(spec: ClusterSpec) -> bytes:
    """Encode the spec for a call through Ray; see `ClusterSpec.withholds_secrets`."""
    if not spec.withholds_secrets:
        return msgspec.msgpack.encode(spec)
    fields = asdict(spec)
    secrets = Secrets(fields.pop("token"), fields.pop("authority"))
    fields["withheld_token"] = Secrets(spec.token).fingerprint
    return msgspec.msgpack.encode({**fields, "withheld": [secrets.fingerprint, cluster_directory(spec)]})


def decode_spec(encoded: bytes) -> ClusterSpec:
    """Raises msgspec.DecodeError. The spec may be of any release, because Ray restarts a supervisor with the
    spec of its launch, however many rolling upgrades have followed."""
    fields = cluster_file.converted(msgspec.msgpack.decode(encoded, type=dict[str, Any]))
    if "withheld" in fields:
        (find,), (fingerprint, directory) = secret_finders, fields.pop("withheld")
        fields |= asdict(find(fingerprint, fields["name"], directory, fields.get("withheld_token", b"")))
    return msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=ClusterSpec)


def stored_history(spec: ClusterSpec) -> HistorySpec:
    """The history's settings, which are also kept while the history is off."""
    return spec.history or spec.history_before or HistorySpec(directory="")


def waiting_polls_max(cluster: ClusterSpec) -> int:
    """The watch polls that may wait at a member that is created with this spec. On `ray` each holds a thread,
    which Ray starts with the actor, and a thousand threads make every call a fifth more expensive."""
    if cluster.transport is Transport.DIRECT:
        return WATCH_POLLS_MAX
    may_grow = cluster.gateway_plan is not None or not cluster.gateways
    least = WATCH_POLLS_MIN if may_grow else min(WATCH_POLLS_MIN, 4 * len(cluster.gateways))
    return min(WATCH_POLLS_MAX, max(least, 2 * len(cluster.gateways)))


def client_urls(gateways: Iterable[GatewaySpec]) -> tuple[str, ...]:
    """The gateways' distinct URLs. Several gateways may advertise the same one."""
    return tuple(dict.fromkeys(gateway.url for gateway in gateways))


def endpoint_of(host: str, port: int) -> str:
    """HOST:PORT as clients write it, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def derive_cluster_id(name: str, token: str, epoch: int = 0) -> ClusterId:
    """The ID has 63 bits, so that it fits signed and unsigned 64-bit integers. It is never 0."""
    of_epoch = f"/{epoch}" if epoch else ""
    return ClusterId(_hash63(f"cluster/{name}/{token}{of_epoch}"))


def derive_member_id(name: str, token: str, member_name: str) -> MemberId:
    """The ID has 63 bits. It is never 0, which means no member."""
    return MemberId(_hash63(f"member/{name}/{token}/{member_name}"))


def peer_url(cluster: str, member: str) -> str:
    """The peer URL shown to clients. It is only a name, because members find each other through Ray."""
    return f"ray://{cluster}/{member}"


def _hash63(text: str) -> int:
    digest = hashlib.sha256(text.encode()).digest()
    return (int.from_bytes(digest[:8], "big") >> 1) or 1


def compose_members(
    name: str, token: str, directory: str, pins: Sequence[NodePin | None]
) -> tuple[MemberSpec, ...]:
    """One member for each pin, named member1, member2, ...; `directory` is the cluster's own."""
    names = [f"member{number}" for number in range(1, len(pins) + 1)]
    return tuple(
        MemberSpec(
            id=derive_member_id(name, token, member),
            name=member,
            data_directory=f"{directory}/{member}",
            pin=pin,
        )
        for member, pin in zip(names, pins, strict=True)
    )


def cluster_directory(cluster: ClusterSpec) -> str:
    """The parent of all members' directories. The path is the same on every node."""
    return cluster.members[0].data_directory.rpartition("/")[0]


def member_actor_name(cluster: str, member: str) -> str:
    return f"{cluster}/member/{member}"


def gateway_actor_name(cluster: str, key: str) -> str:
    return f"{cluster}/gateway/{key}"


def history_actor_name(cluster: str, copy: str = HISTORY_NAME) -> str:
    return f"{cluster}/{copy}"


def supervisor_actor_name(cluster: str) -> str:
    return f"{cluster}/supervisor"
