"""The parameters of a load, and their validation."""

from __future__ import annotations

from collections.abc import Set
from typing import Final, Literal

import msgspec

from etcray.client.core.retry import parse_endpoints
from etcray.errors import OptionsError

Distribution = Literal["sequential", "uniform", "zipfian", "latest"]
Arrivals = Literal["poisson", "fixed"]

WORKLOADS: Final = {
    "put": "writes of one key",
    "range": "linearizable reads of one key, or of --keys-per-range adjacent keys",
    "serializable-range": "serializable reads, served by any member from its local state",
    "mixed": "single-key reads and writes, mixed by --read-ratio",
    "txn": "transactions that compare, put and get; they always succeed",
    "txn-mixed": "transactions with one read or one write, mixed by --read-ratio",
    "compare-and-put": "compare-and-swap writes; conflicts are counted",
    "create": "one transaction per new key: put if the key does not exist",
    "delete": "one transaction per key: delete if the key is unchanged",
    "stm": "read, then write if the key is unchanged; retried until it succeeds",
    "lease-grant": "lease grants",
    "lease-keep-alive": "keep-alives of one lease per client, each on its own stream",
    "lease": "grant a lease, attach a key, renew the lease, revoke it; repeated",
    "watch": "each put goes to --watchers watchers; the next put starts when all have received it",
    "ycsb-a": "50 % reads, 50 % updates, zipfian",
    "ycsb-b": "95 % reads, 5 % updates, zipfian",
    "ycsb-c": "reads, zipfian",
    "ycsb-d": "95 % reads of recent keys, 5 % inserts",
    "ycsb-e": "95 % scans of up to 100 keys, 5 % inserts",
    "ycsb-f": "50 % reads, 50 % read-modify-write, zipfian",
    "kubernetes": "like a Kubernetes API server: paginated lists, gets, guarded updates, events, watches",
}
"""The description of each workload, by name."""

_ZIPFIAN: Final = frozenset({"ycsb-a", "ycsb-b", "ycsb-c", "ycsb-e", "ycsb-f"})
_UNWRITTEN: Final = frozenset({"put", "txn", "create", "lease-grant", "lease-keep-alive", "lease", "watch"})
"""Workloads that start without preloaded keys by default."""
_CLOSED_ONLY: Final = frozenset({"lease", "lease-keep-alive", "watch"})
_LEASES: Final = frozenset({"lease-grant", "lease-keep-alive", "lease"})

_CHOOSING_KEYS: Final = WORKLOADS.keys() - {*_LEASES, "create", "delete", "kubernetes"}
_WORKLOADS_USING: Final[dict[str, Set[str]]] = {
    "read_ratio": {"mixed", "txn-mixed"},
    "keys_per_range": {"range", "serializable-range"},
    "lease_ttl_seconds": _LEASES,
    "watchers_per_stream": {"watch", "kubernetes"},
    "distribution": _CHOOSING_KEYS,
    "zipfian_theta": _CHOOSING_KEYS,
}

AUTOMATIC: Final = -(2**31)
CLOSED_LOOP_CLIENTS: Final = 64
IN_FLIGHT_MAX: Final = 16_384
IN_FLIGHT_BYTES_MAX: Final = 256 * 2**20
"""By default, an open loop has at most so many operations in flight, with values of at most this size."""

STAMP_BYTES: Final = 20
"""Each value starts with a stamp: the key, the writer and the writer's sequence number, in 7, 5 and 8
hexadecimal digits."""
KEYS_MAX: Final = 99_999_999
WRITERS_MAX: Final = 16**5 - 5
"""Leaves the last four writer numbers for the preload."""
NUMBER_DIGITS_MIN: Final = 8
VALUE_BYTES_MAX: Final = 1_000_000
"""Leaves room for the rest of the request within etcd's limit of 1.5 MiB."""


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a load. Raises OptionsError for invalid ones."""

    endpoints: tuple[str, ...]
    """HOST:PORT. Connections are spread over them in turns."""
    workload: str = "put"
    clients: int = AUTOMATIC
    """The number of operations in flight: exactly this many in a closed loop, and at most this many in an
    open one. AUTOMATIC is replaced by `default_clients`."""
    rate: float | None = None
    """Operations begun in a second, by all processes together. None: a closed loop."""
    arrivals: Arrivals = "poisson"
    connections: int = 8
    """The total over all processes. There is at least one for each endpoint and process."""
    processes: int = 1
    seconds: float = 10.0
    warmup_seconds: float = 2.0
    keys: int = 10_000
    preload: bool | None = None
    """Whether all keys are written before the load starts. None: only if the workload reads."""
    key_bytes: int | None = None
    """None means the length of the prefix and eight digits."""
    value_bytes: int | None = None
    """None means 256, or 1,024 to 4,096 for the workload kubernetes."""
    value_bytes_max: int | None = None
    """Sizes are spread evenly from value_bytes up to this."""
    distribution: Distribution | None = None
    """None means zipfian or latest where YCSB says so, and otherwise uniform."""
    zipfian_theta: float = 0.99
    keys_per_range: int = 1
    read_ratio: float = 0.5
    lease_ttl_seconds: int = 600
    watchers: int = 0
    watchers_per_stream: int = 1
    prefix: str = "bench/"
    """All keys under it are deleted first, so a load on a user's cluster goes through `own_keys`."""
    seed: int = 1
    tolerate_failures: bool = False
    """If set, clients reconnect after a failure and continue. The outcome of a write without an answer is
    then unknown."""
    request_seconds_max: float = 10.0

    def __post_init__(self) -> None:
        try:
            msgspec.structs.force_setattr(self, "endpoints", parse_endpoints(self.endpoints))
        except ValueError as error:
            raise OptionsError(f"--endpoints: {error}") from error
        if self.clients == AUTOMATIC:
            msgspec.structs.force_setattr(self, "clients", self.default_clients)
        for problem in self._problems():
            raise OptionsError(problem)

    def _problems(self) -> list[str]:
        found = []
        if self.workload not in WORKLOADS:
            found.append(f"there is no workload {self.workload!r}; choose from {', '.join(WORKLOADS)}")
        for name, least, most in (
            ("clients", 1, WRITERS_MAX),
            ("connections", 1, 10_000),
            ("processes", 1, 256),
            ("keys", 1, KEYS_MAX),
            ("keys_per_range", 1, self.keys),
            ("watchers", 0, 1_000_000),
            ("watchers_per_stream", 1, 1_000_000),
            ("lease_ttl_seconds", 1, 9_000_000_000),
        ):
            if not least <= getattr(self, name) <= most:
                found.append(f"{_option(name)} must be from {least} to {most}, not {getattr(self, name)}")
        if self.seconds <= 0 or self.warmup_seconds < 0 or self.request_seconds_max <= 0:
            found.append("durations must be above 0 (the warm-up may be 0)")
        if self.rate is not None and not 0 < self.rate <= 1_000_000:
            found.append(
                f"--rate must be above 0 and at most a million operations per second, not {self.rate}"
            )
        if not 0 <= self.read_ratio <= 1:
            found.append(f"--read-ratio must be from 0 to 1, not {self.read_ratio}")
        if not 0 < self.zipfian_theta < 1:
            found.append(f"--zipfian-theta must be between 0 and 1, not {self.zipfian_theta}")
        if not self.prefix:
            found.append("--prefix must not be empty")
        if self.processes > self.clients:
            found.append(f"{self.processes} processes need a client each, but there are {self.clients}")
        least, most = self.value_sizes
        if not STAMP_BYTES <= least <= most <= VALUE_BYTES_MAX:
            found.append(
                f"value sizes must be from {STAMP_BYTES} to {VALUE_BYTES_MAX}, not {least} to {most}"
            )
        if self.key_bytes is not None and self.key_bytes < len(self.prefix.encode()) + NUMBER_DIGITS_MIN:
            found.append(f"--key-size must fit the prefix and {NUMBER_DIGITS_MIN} digits")
        for endpoint in self.endpoints:
            host, _, port = endpoint.rpartition(":")
            if not host or not port.isdigit():
                found.append(f"an endpoint must be HOST:PORT, not {endpoint!r}")
        return found + self._contradictions()

    def _contradictions(self) -> list[str]:
        found = []
        if self.rate is not None and self.workload in _CLOSED_ONLY:
            found.append(f"{self.workload} is a closed loop and does not take --rate")
        if self.workload == "watch":
            if not self.watchers:
                found.append("watch needs --watchers")
            if self.processes > 1:
                found.append("watch runs in one process: every delivery is checked against every put")
            if self.tolerate_failures:
                found.append("watch does not support --tolerate-failures: no watcher may miss an event")
        elif self.watchers and not self.is_watched:
            found.append(f"{self.workload} has no watchers; only watch and kubernetes do")
        if self.distribution == "latest" and self.workload != "ycsb-d":
            found.append("latest is for ycsb-d, which inserts")
        return found

    def why_ignored(self, name: str) -> str:
        """Says what an option needs to have an effect. It is empty if the option has one in this load."""
        if reason := why_workload_ignores(self.workload, name):
            return reason
        if name == "arrivals" and self.rate is None:
            return "arrivals needs a rate"
        if name == "zipfian_theta" and self.key_distribution not in ("zipfian", "latest"):
            return "zipfian_theta needs distribution=zipfian"
        unused = {"keys"} if self.workload in (*_LEASES, "create") else set()
        if self.workload in ("lease-grant", "lease-keep-alive"):
            unused |= {"key_bytes", "value_bytes", "value_bytes_max"}
        if name in unused and not self.is_preloaded:
            return f"{name} needs another workload than {self.workload}, or preload=yes"
        return ""

    @property
    def default_clients(self) -> int:
        if self.rate is None:
            return CLOSED_LOOP_CLIENTS
        fitting = IN_FLIGHT_BYTES_MAX // max(1, self.value_sizes[1] * self.keys_per_range)
        return max(CLOSED_LOOP_CLIENTS, min(IN_FLIGHT_MAX, fitting))

    @property
    def value_sizes(self) -> tuple[int, int]:
        """The smallest and the largest value size."""
        if self.value_bytes is None and self.value_bytes_max is None and self.workload == "kubernetes":
            return 1024, 4096
        least = 256 if self.value_bytes is None else self.value_bytes
        return least, least if self.value_bytes_max is None else self.value_bytes_max

    @property
    def is_preloaded(self) -> bool:
        if self.preload is not None:
            return self.preload
        return self.workload not in _UNWRITTEN

    @property
    def key_distribution(self) -> Distribution:
        if self.distribution is not None:
            return self.distribution
        if self.workload == "ycsb-d":
            return "latest"
        return "zipfian" if self.workload in _ZIPFIAN else "uniform"

    @property
    def is_watched(self) -> bool:
        return self.workload in ("watch", "kubernetes")

    @property
    def has_leases(self) -> bool:
        return self.workload in _LEASES or self.workload == "kubernetes"


def why_workload_ignores(workload: str, name: str) -> str:
    using = _WORKLOADS_USING.get(name, WORKLOADS.keys())
    if workload in using:
        return ""
    if using is _CHOOSING_KEYS:
        return f"{name} needs another workload than {workload}"
    return f"{name} needs workload={' or '.join(sorted(using))}"


def _option(name: str) -> str:
    return "--" + name.replace("_bytes", "_size").replace("_seconds", "").replace("_", "-")
