"""Lists etcd's server flags that are not options of etcray. Each is ignored with a warning, or refused.

A flag is ignored only if clients get the same answers without it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from etcray.errors import OptionsError
from etcray.support.spellings import parse_names


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


IGNORED: Final = _names(
    """
    wal-dir snapshot-count initial-election-tick-advance listen-peer-urls max-wals max-snapshots memory-mlock
    backend-bbolt-freelist-type backend-batch-interval backend-batch-limit grpc-keepalive-min-time
    grpc-keepalive-interval grpc-keepalive-timeout socket-reuse-port socket-reuse-address socket-options
    raft-read-timeout raft-write-timeout feature-gates initial-advertise-peer-urls initial-cluster-state
    initial-cluster-token discovery-token discovery-dial-timeout discovery-request-timeout
    discovery-keepalive-time discovery-keepalive-timeout discovery-insecure-transport
    discovery-insecure-skip-tls-verify discovery-cert discovery-key discovery-cacert discovery-user
    discovery-password discovery-fallback discovery-proxy discovery-srv-name strict-reconfig-check pre-vote
    enable-pprof metrics logger log-outputs log-output log-package-levels log-level log-format
    enable-log-rotation log-rotation-config-json warning-unary-request-duration enable-distributed-tracing
    distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id
    distributed-tracing-sampling-rate corrupt-check-time compact-hash-check-time compact-hash-check-enabled
    compaction-batch-limit peer-skip-client-san-verification warning-apply-duration
    bootstrap-defrag-threshold-megabytes max-learners compaction-sleep-interval downgrade-check-time
    snapshot-catchup-entries self-signed-cert-validity v2-deprecation initial-corrupt-check
    enable-lease-checkpoint enable-lease-checkpoint-persist debug txn-mode-write-with-shared-buffer
    stop-grpc-service-on-defrag proxy-failure-wait proxy-refresh-interval proxy-dial-timeout
    proxy-write-timeout proxy-read-timeout
    """
)

PEER_TLS: Final = _names(
    """
    peer-cert-file peer-key-file peer-client-cert-auth peer-client-cert-file peer-client-key-file
    peer-trusted-ca-file peer-cert-allowed-cn peer-cert-allowed-hostname peer-auto-tls peer-crl-file
    peer-transport-security
    """
)
PEER_TLS_WARNING: Final = (
    "peer certificates are not used. If clients use TLS, traffic between machines is encrypted by Ray or "
    "with certificates that the cluster generates; otherwise only if Ray uses TLS"
)

BOOTSTRAP: Final = _names("initial-cluster discovery discovery-srv discovery-endpoints discovery-config")
"""Flags that can name other members. If they were ignored, each machine would serve a separate store."""
BOOTSTRAP_ERROR: Final = (
    "etcd would form one cluster with other machines, but `etcray up` on each of them would start separate "
    "clusters. Run it once, with --address to spread the members over a Ray cluster, or with --nodes to keep "
    "them on this machine"
)


class Refusal(NamedTuple):
    harmless: tuple[str, ...]
    """The accepted values: those that match etcray's behaviour."""
    advice: str


REFUSED: Final[Mapping[str, Refusal]] = {
    "enable-grpc-gateway": Refusal(("true",), "the JSON API cannot be disabled"),
    "enable-v2": Refusal(("false",), "etcray serves only the v3 API"),
    "force-new-cluster": Refusal(("false",), "use `etcray recover`"),
    "host-whitelist": Refusal(("*", "false"), "etcray does not filter requests by host"),
    "max-concurrent-streams": Refusal(("0", "4294967295"), "the limit of streams per connection is fixed"),
    "proxy": Refusal(("off", "false"), "etcray has no v2 proxy; use --gateways for more endpoints"),
    "unsafe-no-fsync": Refusal(("false",), "use --durability written"),
}

SWITCHES: Final = _names(
    """
    initial-election-tick-advance memory-mlock socket-reuse-port socket-reuse-address enable-grpc-gateway
    strict-reconfig-check pre-vote discovery-insecure-transport discovery-insecure-skip-tls-verify
    enable-log-rotation enable-distributed-tracing peer-skip-client-san-verification peer-client-cert-auth
    peer-auto-tls force-new-cluster unsafe-no-fsync enable-v2 initial-corrupt-check enable-lease-checkpoint
    enable-lease-checkpoint-persist debug compact-hash-check-enabled txn-mode-write-with-shared-buffer
    stop-grpc-service-on-defrag enable-pprof
    """
)
"""Boolean flags. As in Go, the value follows an equals sign or is omitted."""

KNOWN: Final = IGNORED | PEER_TLS | BOOTSTRAP | REFUSED.keys()
EXPERIMENTAL: Final = "experimental-"
"""The prefix that many flags had in etcd 3.4 to 3.6."""


def check(name: str, value: str, *, is_placed: bool) -> None:
    """Raises OptionsError unless the flag can be ignored. `is_placed`: --nodes or --address is given."""
    if name in REFUSED and value.strip().lower() not in REFUSED[name].harmless:
        raise OptionsError(f"{name}={value} is not supported: {REFUSED[name].advice}")
    members = {member.partition("=")[0].strip() for member in value.split(",") if member.strip()}
    if name in BOOTSTRAP and not is_placed and (name != "initial-cluster" or len(members) > 1):
        raise OptionsError(f"{name}: {BOOTSTRAP_ERROR}")


def listen_of(urls: str) -> str:
    """Converts `--listen-client-urls` to `--listen`. http:// is kept only if another URL has https://,
    because it then selects a port without TLS. Raises OptionsError."""
    found = [url.removesuffix("/") for url in parse_names(urls).lower().split(",")]
    if not all(url.startswith(("http://", "https://")) for url in found):
        raise OptionsError(f"listen-client-urls must be http://HOST:PORT or https://HOST:PORT, not {urls!r}")
    return ",".join(url if "https://" in urls.lower() else url.removeprefix("http://") for url in found)
