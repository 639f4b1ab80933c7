"""etcd's server flags, as `etcray up` takes them: what they are here, what has no use, and what must not be
passed over."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from etcray.errors import OptionsError


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


NO_USE: Final = _names(
    """
    wal-dir snapshot-count initial-election-tick-advance listen-peer-urls listen-client-http-urls
    max-wals max-snapshots memory-mlock backend-bbolt-freelist-type backend-batch-interval
    backend-batch-limit max-txn-ops max-request-bytes max-concurrent-streams grpc-keepalive-min-time
    grpc-keepalive-interval grpc-keepalive-timeout socket-reuse-port socket-reuse-address
    enable-grpc-gateway raft-read-timeout raft-write-timeout feature-gates initial-advertise-peer-urls
    initial-cluster initial-cluster-state initial-cluster-token discovery discovery-token
    discovery-endpoints discovery-dial-timeout discovery-request-timeout discovery-keepalive-time
    discovery-keepalive-timeout discovery-insecure-transport discovery-insecure-skip-tls-verify
    discovery-cert discovery-key discovery-cacert discovery-user discovery-password discovery-fallback
    discovery-proxy discovery-srv discovery-srv-name strict-reconfig-check pre-vote
    enable-pprof metrics listen-metrics-urls logger log-outputs log-level
    log-format enable-log-rotation log-rotation-config-json warning-unary-request-duration
    enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name
    distributed-tracing-instance-id distributed-tracing-sampling-rate corrupt-check-time
    compact-hash-check-time compaction-batch-limit peer-skip-client-san-verification
    watch-progress-notify-interval warning-apply-duration bootstrap-defrag-threshold-megabytes
    max-learners compaction-sleep-interval downgrade-check-time snapshot-catchup-entries
    self-signed-cert-validity enable-v2 proxy v2-deprecation initial-corrupt-check
    enable-lease-checkpoint enable-lease-checkpoint-persist debug
    """
)
"""What they are about is decided otherwise, or not there to be chosen."""

GUARDS: Final = _names(
    """
    peer-cert-file peer-key-file peer-client-cert-auth peer-client-cert-file peer-client-key-file
    peer-trusted-ca-file peer-cert-allowed-cn peer-cert-allowed-hostname peer-auto-tls peer-crl-file
    host-whitelist peer-transport-security
    """
)
"""They keep somebody out. To pass them over would open a door that a person wants shut."""

ELSEWHERE: Final = {
    "force-new-cluster": "not supported; use `etcray recover`",
    "unsafe-no-fsync": "not supported; use --durability written",
}

WITHOUT_VALUE: Final = _names(
    """
    initial-election-tick-advance memory-mlock socket-reuse-port socket-reuse-address
    enable-grpc-gateway strict-reconfig-check pre-vote discovery-insecure-transport
    discovery-insecure-skip-tls-verify enable-pprof enable-log-rotation enable-distributed-tracing
    peer-skip-client-san-verification client-cert-auth auto-tls peer-client-cert-auth peer-auto-tls
    force-new-cluster unsafe-no-fsync enable-v2 initial-corrupt-check enable-lease-checkpoint
    enable-lease-checkpoint-persist debug
    """
)
"""Go's own rule: a value is written behind =, or not at all."""

LISTEN: Final = "listen-client-urls"
SWITCHES: Final = frozenset({"auto-tls", "client-cert-auth"})
"""Options here as well, for which Go's rule holds."""
KNOWN: Final = NO_USE | GUARDS | ELSEWHERE.keys() | {LISTEN} | SWITCHES


def plain(name: str) -> str:
    """Without the prefix that many had in etcd 3.4 to 3.6."""
    return name.removeprefix("experimental-")


def check_use(name: str, value: str) -> None:
    """Raises OptionsError for one that matters, and that etcray does not obey."""
    if name in GUARDS and value.strip().lower() not in ("", "false", "*"):
        raise OptionsError(f"{name}: {_why_refused(name)}")
    if name in ELSEWHERE and value.strip().lower() != "false":
        raise OptionsError(f"{name}: {ELSEWHERE[name]}")


def _why_refused(name: str) -> str:
    if name.startswith("peer-"):
        return "not supported; peer TLS uses certificates that the cluster generates. Remove this option"
    return (
        "not supported; etcray does not filter requests by host, so ignoring this option would leave the "
        "cluster open"
    )


def listen_of(urls: str) -> str:
    """HOST:PORT of `--listen-client-urls`, with https:// if it says so. Raises OptionsError."""
    found = []
    for url in urls.split(","):
        parts = urlsplit(url.strip())
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise OptionsError(f"{LISTEN} must be http://HOST:PORT or https://HOST:PORT, not {url!r}")
        found.append(("https://" if parts.scheme == "https" else "") + parts.netloc)
    if len(found) > 1:
        raise OptionsError(
            f"{LISTEN}: a gateway listens on one address; use http://0.0.0.0:2379 for all interfaces"
        )
    return found[0]
