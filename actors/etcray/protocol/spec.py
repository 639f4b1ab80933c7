"""What a cluster is made of, as plain data: the launcher writes it, the supervisor keeps it true.

Nothing here touches Ray or a disk. Ids are derived, not drawn: the same cluster name and token give
the same ids, as etcd derives its own from peer URLs and token.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Any, Final

import msgspec

from etcray.protocol.erasing import StoredErasure
from etcray.protocol.tuning import Tuning
from etcray_storage import versions
from etcray_storage.limits import CACHE_BYTES, MIB, REQUEST_BYTES_MAX
from etcray_storage.lineage import Ancestor
from etcray_storage.query_limits import QueryLimits
from etcray_storage.types import ClusterId, MemberId

RAY_NAMESPACE: Final = "etcray"
"""All actors of all clusters live in this Ray namespace, told apart by their names."""


VOTERS: Final = (1, 3, 5, 7)
"""How many members a person may ask for: an even number could lose no more of them than one less."""
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
"""Of clusters and members."""


class NodePin(msgspec.Struct, frozen=True, kw_only=True):
    """A machine. For a gateway: where its port is. For a member or the history: where its directory was last
    opened, which is only a hint, since the directory is looked for on every node.

    Not Ray's node id: that one is new whenever the node's Ray is restarted.
    """

    hostname: str
    address: str
    """Decides only between several nodes of one hostname."""
    node_name: str = ""
    """As given to `ray start --node-name`: then only a node of that name will do. Empty if the node has
    none of its own; Ray then calls it by its address."""
    is_exact: bool = False
    """What has to live there is an address: no other node of that hostname will do."""

    @property
    def name(self) -> str:
        """As people know the node."""
        return self.node_name or self.address


class MinimumState(msgspec.Struct, frozen=True, kw_only=True):
    """What a member is known to have reached. A directory with less is an outdated copy."""

    incarnation: int = 0
    term: int = 0
    """The member may have voted in any term up to this one."""
    index: int = 0
    """It has acknowledged the committed entries up to this one."""


class MemberSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One Raft member."""

    id: MemberId
    name: str
    data_directory: str
    """Absolute; only this member's incarnations ever open it."""
    pin: NodePin | None = None
    """None: the node of the supervisor, which is the only one in a Ray that etcray itself started."""
    joining: bool = False
    """It has not opened its directory yet, and the cluster was formed without it: it may begin with an empty
    one. Every other member of a formed cluster whose directory is empty has lost its promises."""
    is_replica: bool = False
    """For reads only; it never votes."""
    minimum: MinimumState = MinimumState()
    """Kept only for members with a pin."""
    is_drained: bool = False
    """Its last node was drained: it is replaced only onto a node that keeps the spread."""


class Founder(msgspec.Struct, frozen=True, kw_only=True):
    """One of the members with which the cluster began: the membership before the first change."""

    id: MemberId
    name: str


class GatewaySpec(msgspec.Struct, frozen=True, kw_only=True):
    """One gateway actor."""

    index: int
    host: str
    """What it binds."""
    port: int
    pin: NodePin | None = None
    """As a member's. If it is exact, this is the gateway of that machine."""
    also: str = ""
    """A second host that it binds, if nobody else has that port there."""
    reached: str = ""
    """The host by which others reach it, where that is not the one that it binds."""
    advertised: str = ""
    """HOST:PORT, if a person chose what clients are told; with https:// if whoever is there speaks TLS."""
    is_secure: bool = False
    """It speaks TLS."""

    @property
    def key(self) -> str:
        """What tells it from the others for as long as the cluster runs."""
        return self.pin.address if self.pin is not None and self.pin.is_exact else str(self.index)

    @property
    def name(self) -> str:
        return f"gateway{self.key}" if self.key.isdecimal() else f"gateway-{self.key}"

    @property
    def address(self) -> str:
        """HOST:PORT at which the machines of its Ray reach it."""
        return endpoint_of(self.reached or self.host, self.port)

    @property
    def endpoint(self) -> str:
        """HOST:PORT as clients are told, with https:// in front if they have to speak TLS."""
        told = self.advertised or self.address
        return f"https://{told}" if self.is_secure and not told.startswith("https://") else told

    @property
    def url(self) -> str:
        """The endpoint, always with its scheme."""
        return self.endpoint if self.endpoint.startswith("https://") else f"http://{self.endpoint}"


class GatewayPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A gateway on each machine of a joined Ray, all on one port."""

    host: str
    """Empty: each binds its machine's own address. Otherwise all addresses."""
    port: int
    limit: int
    """At most so many."""
    client_urls: tuple[str, ...] = ()
    """HOST:PORTs, if a person chose what clients are told."""
    is_secure: bool = False
    """As a gateway's."""


class Placement(msgspec.Struct, frozen=True, kw_only=True):
    """Where in a joined Ray members and gateways may live, as the newest launch that said so chose."""

    members_on: tuple[str, ...] = ()
    """Ray nodes that answer to one of these words; see `launching.placement`. Empty: any."""
    gateways_on: tuple[str, ...] = ()
    leader_on: tuple[str, ...] = ()
    """Where the leader is to live while a voter does. Empty: anywhere."""
    zone_label: str = "ray.io/availability-zone"
    """Of Ray nodes: it names their zone, and members are spread over zones first. This one is Ray's own."""


HISTORY_NAME: Final = "history"
"""Of the history actor, and of its directory beside the members'."""
HISTORY_REPLICAS: Final = 2
HISTORY_REPLICAS_MAX: Final = 3


class BackupPlan(msgspec.Struct, frozen=True, kw_only=True):
    """Backups that the history makes by itself."""

    directory: str
    """The URL of an object store, or an absolute path on the machine of the active copy."""
    every_seconds: int
    keep: int | None = None
    """So many of the newest; None: all."""
    is_continuous: bool = False
    """Also back up every few seconds while anything changes, and at a clean stop."""


class HistorySpec(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the history, which all of its copies share."""

    directory: str
    """Absolute. Of the first copy; each actor is given its own."""
    pin: NodePin | None = None
    """As a member's."""
    retention_seconds: int | None = None
    """Rows that are younger are kept; None keeps all. Stays until a launch changes it; so do the next two."""
    retention_revisions: int | None = None
    """So many of the newest revisions are kept."""
    retention_bytes: int | None = None
    """About so much is kept on disk."""
    backups: BackupPlan | None = None
    """None: only when somebody asks for one."""
    audit_bytes: int | None = None
    """Requests to gateways are noted, and so much of it is kept; None: they are not. Stays as well."""
    redact: tuple[str, ...] = ()
    """Prefixes whose values the history does not store."""
    erasures: tuple[StoredErasure, ...] = ()
    replicas: int = HISTORY_REPLICAS
    """So many copies are kept, if as many nodes have members."""


class SourceSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The etcd of which this cluster is a read-only copy. Files are absolute paths on the history's nodes."""

    endpoints: str = ""
    """With commas. Empty: the cluster is no copy."""
    cacert: str = ""
    cert: str = ""
    key: str = ""
    user: str = ""
    password_file: str = ""


class HistoryCopy(msgspec.Struct, frozen=True, kw_only=True):
    """One history actor. Its directory has its name, and is beside the members'."""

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
    """What the cluster does by itself about its size. 0 is: nothing."""

    quota_bytes: int = 0
    """Keys may take so much of a member's disk, without what compaction can give back."""
    keep_seconds: int = 0
    """What is older is compacted;"""
    keep_revisions: int = 0
    """or all but so many revisions."""
    prefix_quotas: tuple[tuple[str, int], ...] = ()
    """Prefixes, and the bytes that the keys below each may take with their values; in order."""
    cluster_version: int = versions.NEWEST
    """The leader raises the cluster version to this, once all members support it."""
    is_by_revision: bool = False
    """Remembers `--auto-compaction-mode revision` while compaction is disabled."""


NO_UPKEEP: Final = Upkeep()
DEFAULT_UPKEEP: Final = Upkeep(quota_bytes=2048 * MIB)
"""The quota is etcd's."""


class ClientTls(msgspec.Struct, frozen=True, kw_only=True):
    """How gateways speak TLS with clients, in etcd's words. Files are absolute paths, the same on each
    machine with a gateway; what is in them never leaves it."""

    cert_file: str
    key_file: str
    is_made: bool = False
    """Each machine makes its certificate itself."""
    trusted_ca_file: str = ""
    """Clients need a certificate from there. Empty: from an authority that the machine trusts, if at all."""
    client_cert_auth: bool = False
    allowed_hostnames: tuple[str, ...] = ()
    """One of them is in a client's certificate. Empty: any may be."""
    crl_file: str = ""
    min_version: str = "TLS1.2"
    max_version: str = ""
    """Empty: the newest."""
    cipher_suites: tuple[str, ...] = ()
    """Empty: those that the machine thinks well of."""
    client_cert_file: str = ""
    """What the cluster's own clients show, if it is not the gateway's own certificate."""
    client_key_file: str = ""

    @property
    def asks_for_certificates(self) -> bool:
        """As in etcd, an authority for clients is enough to say so."""
        return self.client_cert_auth or bool(self.trusted_ca_file)


class Authority(msgspec.Struct, frozen=True):
    """A cluster's own; see `authority`. Both are text, in PEM."""

    cert: str
    key: str

    def __repr__(self) -> str:
        """Without the key."""
        return "Authority(...)"


class ClientAuth(msgspec.Struct, frozen=True, kw_only=True):
    """How clients prove who they are, if users and roles count, by etcd's options."""

    token: str = "simple"
    """Or `jwt,...`, as `--auth-token` has it; files are absolute paths then, the same on each machine."""
    token_ttl_seconds: int = 300
    bcrypt_cost: int = 10
    cors: str = "private"
    """Whose pages may ask: origins with commas, as `gateway.http.origins` reads them."""


DEFAULT_AUTH: Final = ClientAuth()


TXN_OPS_MAX: Final = 128
"""The default for the longest of the compare, success and failure lists of a transaction."""


class ClientApi(msgspec.Struct, frozen=True, kw_only=True):
    """Where gateways listen and what they allow, by the names of the options. Empty or None: the default."""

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
    """The gateway of an unused machine is stopped after this long. 0: never. None: only with an
    autoscaler."""


class ListenAddress(msgspec.Struct, frozen=True, kw_only=True):
    """An address that a gateway binds."""

    host: str
    port: int
    is_secure: bool = True
    """It uses TLS if the cluster does."""
    is_metrics: bool = False
    """It serves only metrics and health checks."""
    is_sql: bool = False
    """It speaks the PostgreSQL protocol."""

    @property
    def endpoint(self) -> str:
        return endpoint_of(self.host, self.port)


class Transport(StrEnum):
    """What carries the messages between a cluster's actors; see `etcray.transport`."""

    RAY = "ray"
    DIRECT = "direct"


class ClusterSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One cluster. Stored beside the members' directories as `cluster.json`.

    The defaults are those of a new cluster. What an earlier release wrote may lack fields, and may mean
    something else by that: read it with `decode_spec` or `with_old_defaults`."""

    name: str
    token: str
    """Drawn once, when the cluster is created: two clusters of one name have different ids."""
    cluster_id: ClusterId
    members: tuple[MemberSpec, ...]
    gateways: tuple[GatewaySpec, ...]
    gateway_plan: GatewayPlan | None = None
    """None: there will never be others than these."""
    placement: Placement = Placement()
    timing: Timing = DEFAULT_TIMING
    history: HistorySpec | None = None
    """None: the cluster runs without; its directory stays for a later launch,"""
    history_before: HistorySpec | None = None
    """and so does its retention: as the launch before this one had it."""
    history_copies: tuple[HistoryCopy, ...] = ()
    """Kept by the supervisor; empty while there is only the first. Use `history_copies.copies_of`."""
    last_history_copy: int = 1
    """The highest number in the name of a copy so far."""
    formed: bool = False
    """True once every member has opened its directory. From then on a member whose directory is
    empty has lost what it promised and must not vote: its actor refuses to open it."""
    founders: tuple[Founder, ...] = ()
    """Never changes; the members of today are in `members`. A file of an older etcray has none, and
    the members of today are the founders then: use `first_members`."""
    epoch: int = 0
    """Raised by `etcray recover`: the cluster id depends on it, so that members that were lost and
    come back are not heard by the cluster that went on without them."""
    ancestors: tuple[Ancestor, ...] = ()
    """The clusters from which this one was restored or recovered."""
    replace_after_seconds: float = 60.0
    """A member whose Ray node has been gone for so long is replaced on another; 0: never."""
    replicas: int = 0
    """So many members without a vote are kept besides, for reads."""
    transport: Transport = Transport.RAY
    transport_ports: tuple[int, int] | None = None
    """The first and the last TCP port that members may listen on with DIRECT. None: the system chooses."""
    tuning: Tuning = Tuning()
    """Durability and sizes, as the newest launch chose them."""
    cache_bytes: int = CACHE_BYTES
    query_limits: QueryLimits = QueryLimits()
    source: SourceSpec = SourceSpec()
    upkeep: Upkeep = DEFAULT_UPKEEP
    client_tls: ClientTls | None = None
    """None: clients speak without. Stays until a launch says something else, as a closed door should."""
    authority: Authority | None = None
    """Made by the first launch with TLS, and as secret as the token. None: TLS ends at the gateways."""
    client_auth: ClientAuth = DEFAULT_AUTH
    client_api: ClientApi = ClientApi()
    extra_addresses: tuple[ListenAddress, ...] = ()
    """Of the first gateway, beside its main address; they follow from `client_api`."""
    has_history: bool = True
    """The stored `--history`."""
    version: int = 0
    """Raised with every change of this spec; see `age`."""

    @property
    def age(self) -> tuple[int, int]:
        """Of several specs of one cluster the one with the highest is the newest."""
        return self.epoch, self.version

    @property
    def nodes(self) -> int:
        """How many members vote, or are on their way to it."""
        return len([member for member in self.members if not member.is_replica])

    def extra_addresses_of(self, gateway: GatewaySpec) -> list[ListenAddress]:
        """Gateways on one machine take consecutive ports, and only the first has the metrics addresses."""
        offset = gateway.index if self.gateway_plan is None else 0
        return [
            msgspec.structs.replace(address, port=address.port + offset)
            for address in self.extra_addresses
            if not (offset and address.is_metrics)
        ]

    @property
    def first_members(self) -> tuple[Founder, ...]:
        """The founders, whichever etcray wrote this."""
        return self.founders or tuple(Founder(id=member.id, name=member.name) for member in self.members)


encode_spec = msgspec.msgpack.Encoder().encode


def with_old_defaults(fields: dict[str, Any]) -> dict[str, Any]:
    """The fields of an encoded spec. A release that did not write one of these used sockets, had no quota,
    or was at the first cluster version, and its cluster goes on like that."""
    upkeep = fields.get("upkeep", {})
    if isinstance(upkeep, dict):  # anything else is left for the typed decoder to refuse
        upkeep = {"cluster_version": versions.FIRST, **upkeep}
    return {"transport": Transport.DIRECT, **fields, "upkeep": upkeep}


def decode_spec(encoded: bytes) -> ClusterSpec:
    """During a rolling upgrade it may come from an earlier release. Raises msgspec.DecodeError."""
    fields = with_old_defaults(msgspec.msgpack.decode(encoded, type=dict[str, Any]))
    return msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=ClusterSpec)


def client_urls(gateways: Iterable[GatewaySpec]) -> tuple[str, ...]:
    """Where clients find them. Several may be behind one."""
    return tuple(dict.fromkeys(gateway.url for gateway in gateways))


def endpoint_of(host: str, port: int) -> str:
    """HOST:PORT as clients write it, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def derive_cluster_id(name: str, token: str, epoch: int = 0) -> ClusterId:
    """63 bits, so that it fits every integer type on the way; never 0."""
    of_epoch = f"/{epoch}" if epoch else ""
    return ClusterId(_hash63(f"cluster/{name}/{token}{of_epoch}"))


def derive_member_id(name: str, token: str, member_name: str) -> MemberId:
    """63 bits and never 0, which means nobody."""
    return MemberId(_hash63(f"member/{name}/{token}/{member_name}"))


def peer_url(cluster: str, member: str) -> str:
    """Members find each other through Ray; to clients, their address is a name."""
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
    """The directory in which all members' directories are, the same path on every node."""
    return cluster.members[0].data_directory.rpartition("/")[0]


def member_actor_name(cluster: str, member: str) -> str:
    return f"{cluster}/member/{member}"


def gateway_actor_name(cluster: str, key: str) -> str:
    return f"{cluster}/gateway/{key}"


def history_actor_name(cluster: str, copy: str = HISTORY_NAME) -> str:
    return f"{cluster}/{copy}"


def supervisor_actor_name(cluster: str) -> str:
    return f"{cluster}/supervisor"
