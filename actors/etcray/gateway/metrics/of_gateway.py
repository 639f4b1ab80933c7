"""The gateway's metrics: gRPC's standard server metrics, and etcray's own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from etcray.gateway.grpc.tally import CODES, UNARY, Tally
from etcray.gateway.http.listener import Traffic
from etcray.gateway.metrics.text import Page, labels
from etcray.protocol.conditions import Condition, is_healthy
from etcray.protocol.counts import durations
from etcray.protocol.gateway import GatewayCounters
from etcray_storage.errors import Code

_CODES: Final = [
    (code, f'grpc_code="{"OK" if code is Code.OK else code.name.title().replace("_", "")}"') for code in Code
]
assert len(_CODES) == CODES


def add_gateway(page: Page, counted: GatewayCounters, traffic: Traffic, tallies: Mapping[str, Tally]) -> None:
    _add_calls(page, tallies)
    received, sent = traffic.received_bytes, traffic.sent_bytes
    page.counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from clients.", received)
    page.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.", sent)
    page.gauge("etcd_debugging_mvcc_watcher_total", "Number of watchers.", counted.watchers)
    page.gauge("etcd_debugging_mvcc_watch_stream_total", "Number of watch streams.", counted.watch_streams)
    page.gauge("etcray_gateway_connections", "Open client connections.", counted.connections)
    page.gauge("etcray_gateway_pending", "Requests waiting for a response from the members.", counted.pending)
    counter = page.counter
    counter("etcray_gateway_commands_total", "Write requests, excluding lease renewals.", counted.commands)
    counter("etcray_gateway_command_batches_total", "Write batches sent.", counted.command_batches)
    counter("etcray_gateway_reads_total", "Read requests.", counted.reads)
    counter("etcray_gateway_read_batches_total", "Read batches sent.", counted.read_batches)
    counter("etcray_gateway_resends_total", "Retried batches.", counted.resends)


def _add_calls(page: Page, tallies: Mapping[str, Tally]) -> None:
    """List all methods and codes from the start, because `rate` needs an initial zero."""
    methods = []
    for path, tally in tallies.items():
        service, _, method = path.removeprefix("/").rpartition("/")
        methods.append((labels(grpc_type=tally.kind, grpc_service=service, grpc_method=method), tally))
    page.counters(
        "grpc_server_started_total", "RPCs started.", [(of, int(tally.started)) for of, tally in methods]
    )
    page.counters(
        "grpc_server_handled_total",
        "RPCs completed, by status code.",
        [(f"{of},{code}", _ended(tally, number)) for of, tally in methods for number, code in _CODES],
    )
    page.counters(
        "grpc_server_msg_received_total",
        "Messages received from clients.",
        [(of, int(tally.started) if tally.kind == UNARY else tally.received) for of, tally in methods],
    )
    page.counters(
        "grpc_server_msg_sent_total",
        "Messages sent to clients.",
        [(of, int(tally.succeeded) if tally.kind == UNARY else tally.sent) for of, tally in methods],
    )
    page.histograms(
        "grpc_server_handling_seconds",
        "RPC latency.",
        [(of, durations(tally.took)) for of, tally in methods if tally.started],
    )


def _ended(tally: Tally, code: Code) -> int:
    return int(tally.succeeded) if code is Code.OK else tally.failed[code]


def add_conditions(page: Page, conditions: Sequence[Condition]) -> None:
    """Add the conditions of the whole cluster, as far as this gateway knows them."""
    named = [
        (
            labels(name=one.name, severity=one.severity, subject=one.subject, host=one.host, cause=one.cause),
            one.since_ms,
        )
        for one in conditions
    ]
    page.gauge(
        "etcray_healthy",
        "0 during a start, and while there is a warning or a critical condition; else 1.",
        int(is_healthy(conditions)),
    )
    page.gauges(
        "etcray_condition",
        "1 for each condition that holds. `cause` names the condition that explains it, if any.",
        [(of, 1) for of, _ in named],
    )
    page.gauges(
        "etcray_condition_since_timestamp_seconds",
        "Unix time at which the condition was first seen.",
        [(of, since_ms / 1000) for of, since_ms in named if since_ms],
    )
