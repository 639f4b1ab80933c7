"""For each stored option, the options of a start that changes it. Values are as `config show` prints them."""

from __future__ import annotations

from etcray.config.option_types import SWITCH, Option
from etcray.config.settings import SETTINGS

_BY_TYPE = {
    "N": "3",
    "BYTES": "700M",
    "DURATION": "25s",
    "FILE": "/files/{name}",
    "DIR": "/files/{name}",
    "NODE,...": "pool=all",
    "PREFIX": "/{name}/",
}
_BY_NAME = {
    "replicas": "1",
    "zone-label": "rack",
    "listen": ":2479",
    "advertise-client-urls": "http://store.example:1",
    "listen-client-http-urls": "http://127.0.0.1:4011",
    "listen-metrics-urls": "http://127.0.0.1:4021",
    "listen-sql": "127.0.0.1:4031",
    "max-request-bytes": "3M",
    "client-cert-allowed-hostname": "client.example",
    "tls-min-version": "TLS1.3",
    "tls-max-version": "TLS1.3",
    "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "auth-token": "jwt,sign-method=HS256,priv-key=/files/jwt",
    "auth-token-ttl": "30",
    "bcrypt-cost": "12",
    "cors": "https://page.example",
    "transport": "ray",
    "transport-ports": "2380-2389",
    "durability": "written",
    "heartbeat-interval": "50",
    "election-timeout": "2000",
    "tune": "append_bytes=9000",
    "quota-prefix": "/jobs/=1M",
    "auto-compaction-mode": "revision",
    "auto-compaction-retention": "2h",
    "history": "false",
    "history-retention-prefix": "/a/=1d,/b/=forever",
    "follow": "127.0.0.1:4041",
    "follow-user": "reader",
    "follow-catch-up": "skip",
}
_PAIRS = [
    {"cert-file", "key-file"},
    {"client-cert-file", "client-key-file"},
    {"follow-cert", "follow-key"},
    {"follow-user", "follow-password-file"},
]
RESETS = {
    "listen": ("advertise-client-urls",),
    "auto-tls": ("cert-file", "key-file"),
    "cert-file": ("auto-tls",),
}
"""The other settings that an option changes."""


def _value(row: Option) -> str:
    """Raises KeyError for a new option that needs a value above."""
    return _BY_NAME.get(row.name) or (
        "true" if row.type is SWITCH else _BY_TYPE[row.type.metavar].format(name=row.name)
    )


def _with_required(row: Option) -> list[str]:
    names = {row.name}.union(*(pair for pair in _PAIRS if row.name in pair))
    if row.path[0] == "client_tls" and row.name != "auto-tls":
        names |= {"cert-file", "key-file", "client-cert-auth"}
    return sorted(names | {"follow": {"follow"}, "backup": {"backup-dir"}}.get(row.name.split("-")[0], set()))


_ROWS = [row for row in SETTINGS if row.name != "cluster-version"]
"""A cluster raises its version by itself, so that option would change nothing."""
_VALUES = {row.name: _value(row) for row in _ROWS}
STARTS = {row.name: {name: _VALUES[name] for name in _with_required(row)} for row in _ROWS}
