"""The survey's rows for HTTP routes. The connection is open, and the response is read but not parsed."""

from __future__ import annotations

import difflib
import json
from base64 import b64encode
from collections.abc import Mapping
from typing import Any, Final

import duckdb

from etcray_bench.catalog.survey import rows as r
from etcray_bench.catalog.survey.rows import (
    BATCH,
    BYTES,
    ETCD,
    FIRST,
    KEYS,
    LAST,
    ONE,
    STORE,
    Case,
    Peer,
    Row,
    Step,
    Steps,
    shared,
    shows,
)
from etcray_bench.errors import LaboratoryError

LEFT_OUT: Final = {
    "It changes the membership, the leader or the version": """/v3/cluster/member/add
        /v3/cluster/member/promote /v3/cluster/member/remove /v3/cluster/member/update
        /v3/maintenance/downgrade /v3/maintenance/transfer-leadership""",
    "It is another name of a route that has a row": """/v3/kv/lease/leases /v3/kv/lease/revoke
        /v3/kv/lease/timetolive""",
    "It is one of the checks of /livez or /readyz": """/livez/serializable_read /readyz/data_corruption
        /readyz/linearizable_read /readyz/non_learner /readyz/not_superseded /readyz/serializable_read""",
    "The experiment `kubernetes-decoding` times it, with recorded objects": "/kubernetes/decode",
    "The row of `etcray history status` times it": "/cluster/history-space",
}


def _b64(text: str) -> str:
    return b64encode(text.encode()).decode()


def _key(s: Case) -> dict[str, Any]:
    return {"key": _b64(s.key)}


def _range(s: Case) -> dict[str, Any]:
    return {**_key(s), "range_end": _b64(s.prefix + "l")}


def _send(s: Case, path: str, body: object, headers: Mapping[str, str]) -> Any:
    s.web.request(
        "GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers
    )
    if (response := s.web.getresponse()).status != 200:
        raise LaboratoryError(f"{path} answered {response.status}: {response.read()[:300]!r}")
    return response


def _ask(path: str, body: Step = lambda s: None, **headers: str) -> Step:
    """A step that returns the response's bytes. Without a body, the method is GET."""
    return lambda s: _send(s, path, body(s), headers).read()


def _follow(path: str, body: Step) -> Step:
    """A step that reads a stream until it has had n keys."""

    def step(s: Case) -> int:
        count = 0
        for line in _send(s, path, body(s), {}):
            if (count := count + line.count(b'"key"')) >= s.n:
                break
        return count

    return step


def _connected(s: Case) -> None:
    s.web.connect()


def _route(
    name: str,
    body: Step,
    check: Step,
    before: Steps = (),
    sizes: tuple[int, ...] = ONE,
    peer: Peer = ETCD,
    phase: int = 0,
) -> Row:
    """Each of the routes in the name gets the same body."""
    steps = [_ask(path, body) for path in Row(name, (), check).covers]
    return Row(name, steps, check, [*r.listed(before), _connected], sizes, peer, phase=phase)


def _page(path: str, text: str, like: str = "") -> Row:
    peer = Peer(f"etcd's {like}", _ask(like), r.gives_any, on_etcd=True) if like else ETCD
    return _route(path, lambda s: None, shows(text), peer=peer)


def _sql(form: str, accept: str, check: Step = r.shows_n) -> Row:
    def plain(s: Case) -> bytes:
        with duckdb.connect() as connection:
            connection.execute(f"COPY (FROM '{s.path}') TO '{s.path}.out' (FORMAT {form})")
        return s.path.with_suffix(".parquet.out").read_bytes()

    step = _ask("/sql", lambda s: {"query": s.sql}, Accept=accept)
    return Row(f"/sql: {accept}", step, check, [r.recorded, _connected], STORE, Peer("DuckDB", plain))


def _has_n_keys(s: Case) -> bool:
    return bool(s.it.count(b'"key"') == s.n)


def _texts(s: Case) -> dict[str, str]:
    """Two texts of n lines, a tenth of which differ."""
    old = list(s.entries.values())
    new = [line.upper() if number % 10 == 0 else line for number, line in enumerate(old)]
    return {"old": "\n".join(old), "new": "\n".join(new)}


def _plain_diff(s: Case) -> bytes:
    return "\n".join(difflib.unified_diff(s.held["old"].splitlines(), s.held["new"].splitlines())).encode()


def _candidate(s: Case) -> dict[str, Any]:
    return {"name": _b64(s.key), "lease": s.held, "value": _b64(s.text)}


def _lease(s: Case) -> int:
    return s.store.kv.lease(60).id


def _parsed(path: str, body: Step) -> Step:
    return lambda s: json.loads(_ask(path, body)(s))


def _user(s: Case) -> dict[str, Any]:
    return {"name": s.name, "user": s.name, "role": s.name}


def _permission(s: Case) -> dict[str, Any]:
    return {"name": s.name, "role": s.name, "perm": _key(s), **_key(s)}


def _empty(s: Case) -> dict[str, Any]:
    return {}


def _root(s: Case) -> dict[str, Any]:
    return {"name": "root", "password": "secret"}


def _disable(s: Case) -> Any:
    return _send(s, "/v3/auth/disable", {}, {"Authorization": json.loads(s.it)["token"]}).read()


_HEADER: Final = shows("header")
_ELECTED: Final[Steps] = [
    _lease,
    _parsed("/v3/election/campaign", lambda s: {**_candidate(s), "lease": s.it}),
]
_NAMES: Final = Peer(
    "etcd's keys_only",
    _ask("/v3/kv/range", lambda s: {**_range(s), "keys_only": True}),
    _has_n_keys,
    on_etcd=True,
)

ROWS: Final = [
    _route(
        "/v3/maintenance/snapshot",
        _empty,
        lambda s: len(s.it) > s.n * r.VALUE_BYTES,
        shared,
        STORE,
        phase=FIRST,
    ),
    _route("/v3/maintenance/hash", _empty, shows("hash"), shared, STORE, phase=FIRST),
    _route("/v3/maintenance/hashkv", _empty, shows("hash"), shared, STORE, phase=FIRST),
    _route("/v3/maintenance/defragment", _empty, r.stores_n, shared, STORE, phase=FIRST),
    _route("/v3/maintenance/status", _empty, shows("leader")),
    _route("/v3/maintenance/alarm", _empty, _HEADER),
    _route("/v3/cluster/member/list", _empty, shows("members")),
    _route(
        "/v3/kv/put", lambda s: s.held, r.stores_text, lambda s: {**_key(s), "value": _b64(s.text)}, BYTES
    ),
    _route("/v3/kv/range", _range, _has_n_keys, shared, KEYS),
    _route("/v3/kv/deleterange", _range, r.stores_none, r.filled, KEYS),
    _route(
        "/v3/kv/txn",
        lambda s: {
            "success": [
                {"request_put": {"key": _b64(s.prefix + key), "value": _b64(value)}}
                for key, value in s.entries.items()
            ]
        },
        r.stores_n,
        (),
        BATCH,
    ),
    _route(
        "/v3/kv/compaction",
        lambda s: {"revision": s.held, "physical": True},
        _HEADER,
        r.compactable,
        KEYS,
        phase=LAST,
    ),
    Row(
        "/v3/watch",
        _follow("/v3/watch", lambda s: {"create_request": {**_range(s), "start_revision": s.revision}}),
        r.gives_n,
        [shared, _connected],
        KEYS,
    ),
    _route("/v3/lease/grant", lambda s: {"TTL": 60}, shows("ID")),
    _route("/v3/lease/keepalive", lambda s: {"ID": s.held}, shows("3600"), r.leased),
    _route(
        "/v3/lease/timetolive",
        lambda s: {"ID": s.held, "keys": True},
        lambda s: len(json.loads(s.it)["keys"]) == s.n,
        r.leased,
        KEYS,
    ),
    _route("/v3/lease/revoke", lambda s: {"ID": s.held}, r.stores_none, r.leased, KEYS),
    _route("/v3/lease/leases", _empty, lambda s: s.it.count(b"ID") >= s.n, r.leases, r.SEVERAL),
    _route("/v3/lock/lock", lambda s: {"name": _b64(s.key), "lease": s.held}, r.stores_n, _lease),
    _route(
        "/v3/lock/unlock",
        lambda s: {"key": s.held["key"]},
        r.stores_none,
        [_lease, _parsed("/v3/lock/lock", lambda s: {"name": _b64(s.key), "lease": s.it})],
    ),
    _route("/v3/election/campaign", _candidate, r.stores_n, _lease),
    _route(
        "/v3/election/proclaim",
        lambda s: {"leader": s.held["leader"], "value": _b64("new")},
        lambda s: s.store.kv.get_prefix(s.key).kvs[0].text == "new",
        _ELECTED,
    ),
    _route("/v3/election/leader", lambda s: {"name": _b64(s.key)}, _has_n_keys, _ELECTED),
    Row(
        "/v3/election/observe",
        _follow("/v3/election/observe", lambda s: {"name": _b64(s.key)}),
        r.gives_n,
        _ELECTED,
    ),
    _route("/v3/election/resign", lambda s: {"leader": s.held["leader"]}, r.stores_none, _ELECTED),
    _route("/v3/auth/status", _empty, _HEADER),
    _route(
        "/v3/auth/user/add+list",
        lambda s: {"name": s.name, "options": {"no_password": True}},
        shows("{s.name}"),
    ),
    _route(
        "/v3/auth/user/grant+get+revoke+delete",
        _user,
        lambda s: s.name not in s.store.kv.auth.users(),
        r.with_user,
    ),
    _route("/v3/auth/role/add+list", _user, shows("{s.name}")),
    _route(
        "/v3/auth/role/grant+get+revoke+delete",
        _permission,
        lambda s: s.name not in s.store.kv.auth.roles(),
        r.with_role,
    ),
    _route("/v3/auth/user/changepw", _root, _HEADER, r.with_root, phase=LAST),
    Row(
        "/v3/auth/enable+authenticate+disable",
        [_ask("/v3/auth/enable", _empty), _ask("/v3/auth/authenticate", _root), _disable],
        _HEADER,
        r.with_root,
        phase=LAST,
    ),
    _page("/health", "true"),
    _page("/livez", "ok"),
    _page("/readyz", "ok"),
    _page("/version", "etcdserver"),
    _page("/metrics", "etcd_server_has_leader"),
    Row(
        "/metrics/: gateway",
        _ask("/metrics/gateway"),
        shows("process_"),
        _connected,
        ONE,
        Peer("etcd's /metrics", _ask("/metrics"), on_etcd=True),
    ),
    _page("/watchers", "{{", "/health"),
    _page("/cluster", "members", "/health"),
    _page("/cluster/status", "leader", "/health"),
    _page("/cluster/source", "is_copy", "/health"),
    _route(
        "/cluster/changes: dry run",
        lambda s: {"change": "add", "dry_run": True},
        shows("steps"),
        peer=Peer("etcd's member list", _ask("/v3/cluster/member/list", _empty), _HEADER, on_etcd=True),
    ),
    _route(
        "/tree",
        lambda s: {"prefix": _b64(s.prefix), "limit": 1_000},
        lambda s: len(json.loads(s.it)["children"]) == s.n,
        shared,
        (10, 1_000),
        _NAMES,
    ),
    _route("/diff", lambda s: s.held, shows(r.MARK.upper()), _texts, KEYS, Peer("difflib", _plain_diff)),
    _sql("json", "application/json"),
    _sql("json", "application/x-ndjson"),
    _sql("csv", "text/csv"),
    _sql("parquet", "application/vnd.apache.parquet", shows("PAR1")),
]
