"""The reference of HTTP routes, metrics and conditions."""

from __future__ import annotations

import asyncio
import random
import re
from unittest import mock

import msgspec
from msgspec import inspect as types

from etcray.gateway.grpc.tally import Tally
from etcray.gateway.http.listener import Traffic
from etcray.gateway.json.routes import ROUTES
from etcray.gateway.metrics.of_gateway import add_conditions, add_gateway
from etcray.gateway.metrics.of_history import add_history
from etcray.gateway.metrics.of_member import add_member
from etcray.gateway.metrics.of_queues import QueueCounts, add_queues
from etcray.gateway.metrics.text import Page
from etcray.gateway.routes import HttpRoutes
from etcray.gateway.server import GatewayServer
from etcray.health import kinds
from etcray.protocol.gateway import GatewayCounters
from etcray.protocol.history import HistoryStatus
from etcray.protocol.member import MemberStatus
from etcray.support.quantities import show_seconds
from tests.gateway.metrics.reading import read_page
from tests.manual.markdown import code, line, table

DESCRIPTIONS = {
    "/health": "200 if there is a leader, no alarm is active and a read succeeds; otherwise 503. "
    "Parameters: `serializable=true`, `exclude=ALARM`.",
    "/livez": "Liveness probe: runs the checks below. Parameters: `verbose`, `exclude=CHECK`.",
    "/livez/serializable_read": "A serializable read succeeds.",
    "/readyz": "Readiness probe: runs the checks below. Parameters: `exclude=CHECK`, and `verbose`, which "
    "also lists the [conditions](conditions.md).",
    "/readyz/data_corruption": "No CORRUPT alarm is active.",
    "/readyz/serializable_read": "A serializable read succeeds.",
    "/readyz/linearizable_read": "A linearizable read succeeds.",
    "/readyz/non_learner": "A voting member responds.",
    "/readyz/not_superseded": "The cluster is not [superseded](../backup.md#superseded-clusters).",
    "/version": "The etcd version whose API is served.",
    "/metrics": "[Prometheus metrics](metrics.md) of this gateway and of the member behind this port.",
    "/metrics/": "Append `members/ID`, `gateway` or `history` for the metrics of one actor. Append "
    "`conditions` or `conditions/json` for the cluster's [conditions](conditions.md), and `queues` for those "
    "of work queues. `/metrics/targets` lists all these pages, for [Prometheus service "
    "discovery](../monitoring.md#prometheus).",
    "/sql": "[Run a SQL query](../http-api.md#sql-queries).",
    "/tree": "List the children of `prefix`, each with the number and size of the keys that the user may "
    "read. Optional fields: `delimiter` (default `/`), `limit` (at most 1,000) and `start`, which takes the "
    "`next` of the previous page. Bytes are in base64. A `size` is an estimate unless `is_exact`. Watch the "
    "returned `ranges` to keep a listing up to date.",
    "/diff": "Compare the texts `old` and `new`, of up to 3 MiB together. Returns the `rows` of "
    "[`side_by_side`](../../../storage/etcray_storage/query/changes/field_changes.py).",
    "/kubernetes/decode": "Return the Kubernetes protobuf in `value` (base64) "
    "[as JSON](../kubernetes-history.md#what-is-decoded), or `null` for any other value. The optional "
    "`revision` becomes its `resourceVersion`.",
    "/watchers": "Count this gateway's watchers by prefix. The parameter `depth` is the number of parts in a "
    "prefix, from 1 to 16. Requires read permission on all keys.",
    "/cluster": "[Cluster status and recent events](../http-api.md#cluster-status).",
    "/cluster/status": "[Cluster status that needs no supervisor](../http-api.md#cluster-status).",
    "/cluster/source": "[Whether this cluster follows an etcd, and its lag](../http-api.md#cluster-status).",
    "/cluster/history-space": "Estimate which prefixes take the history's space, as `etcray history status` "
    "does. Requires the role root.",
    "/cluster/changes": "[Change the membership](../http-api.md#membership-changes).",
}
"""Add a line here for each new route."""


def _registered_routes():
    """Methods by path, as a gateway registers them."""

    async def create():
        server = GatewayServer(1, {}, [], random.Random(1))
        await server.stop(0)

    with mock.patch.object(HttpRoutes, "add") as add:
        asyncio.run(create())
    return {call.args[1]: call.args[0] for call in add.call_args_list}


def http_page():
    routes = _registered_routes()
    assert routes.keys() == DESCRIPTIONS.keys(), f"update DESCRIPTIONS: {routes.keys() ^ DESCRIPTIONS.keys()}"
    own = [(methods, code(path), DESCRIPTIONS[path]) for path, methods in routes.items()]
    return [
        "# HTTP routes",
        (
            "Every gateway serves these routes and gRPC on its port, and the "
            "[console](../console.md) at "
            "`/`, with its files under `/console/`. [HTTP API](../http-api.md) has examples."
        ),
        "## Health, metrics and etcray's own routes",
        table(("Methods", "Path", "Description"), own),
        "List the children of `/jobs/`:",
        """```sh\ncurl -s 127.0.0.1:2379/tree -d '{"prefix": "L2pvYnMv"}'\n```""",
        "Count the watchers under prefixes such as `/jobs/`:",
        "```sh\ncurl -s '127.0.0.1:2379/watchers?depth=1'\n```",
        "## etcd's JSON API",
        "All are POST, with the request message as the body. `/v3beta/` is an alias of `/v3/`.",
        table(("Path", "gRPC method"), [(code(path), code(route.rpc)) for path, route in ROUTES.items()]),
    ]


def _filled(kind):
    """A value of that msgspec type in which nothing is empty, so that optional metrics appear too."""
    match kind:
        case types.StructType():
            return kind.cls(**{field.name: _filled(field.type) for field in kind.fields})
        case types.UnionType():
            return _filled(next(one for one in kind.types if not isinstance(one, types.NoneType)))
        case types.NamedTupleType():
            return kind.cls(*(_filled(field.type) for field in kind.fields))
        case types.TupleType():
            return tuple(_filled(item) for item in kind.item_types)
        case types.CollectionType():
            return (_filled(kind.item_type),)
        case types.EnumType():
            return next(iter(kind.cls))
        case types.StrType():
            return "x"
        case types.BytesType():
            return b"x"
    return 1


def _metrics(add, *arguments):
    page = Page()
    add(page, *arguments)
    text = page.encode().decode()
    descriptions = dict(re.findall(r"^# HELP (\S+) (.*)", text, re.MULTILINE))
    rows = [
        (code(name), family.kind, code(*sorted(family.label_names - {"le"})), line(descriptions[name]))
        for name, family in sorted(read_page(text).items())
    ]
    return table(("Metric", "Type", "Labels", "Description"), rows)


def metrics_page():
    member, counters, history = (
        _filled(msgspec.inspect.type_info(kind)) for kind in (MemberStatus, GatewayCounters, HistoryStatus)
    )
    tally = Tally()
    tally.begin()
    return [
        "# Metrics",
        (
            "Metrics with etcd's names have etcd's meaning; etcray's own begin with `etcray_`. See "
            "[Monitoring](../monitoring.md) for scraping and alerts."
        ),
        "## Members",
        "At `/metrics/members/ID` and `/metrics`.",
        _metrics(add_member, member, member.counts),
        "## Gateways",
        "At `/metrics/gateway`, which also has the `process_` metrics above, and at `/metrics`.",
        _metrics(add_gateway, counters, Traffic(), {"/service/method": tally}),
        "## History",
        "At `/metrics/history`.",
        _metrics(add_history, history),
        "## Queues",
        "At `/metrics/queues`, and the first gateway's `/metrics`. See [Queues](../monitoring.md#queues).",
        _metrics(add_queues, [QueueCounts("x", {"ready": 1}, False, 1.0, 1)], False),
        "## Conditions",
        "At `/metrics/conditions` and `/metrics`.",
        _metrics(add_conditions, [msgspec.structs.replace(kinds.NO_SPACE.found(), since_ms=1)]),
    ]


def conditions_page():
    rows = [
        (
            code(kind.name),
            kind.severity + (f" after {show_seconds(kind.grace_seconds)}" if kind.grace_seconds else ""),
            line(kind.meaning),
            line(kind.advice),
            code(*kind.degrades),
        )
        for kind in kinds.KINDS.values()
    ]
    return [
        "# Conditions",
        (
            "The most severe conditions come first. A severity such as 'warning after 1m' means that the "
            "condition is only `info` during its first minute. Every critical condition and warning fails "
            "`etcray status --require healthy`. The last column lists the other values of `--require` "
            "that fail. See [Monitoring](../monitoring.md#conditions)."
        ),
        table(("Name", "Severity", "Meaning", "What to do", "Fails"), rows),
    ]
