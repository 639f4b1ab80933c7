# etcray: pure
"""Where the classes are today that stored pickles name.

A pickle has the module and the name of each class, and values, queue items and results of `map` may hold
etcray's own objects. So a public class that moves needs a row here; `tests/upgrade/test_pickles.py` finds it.
"""

from __future__ import annotations

from typing import Final

MODULES: Final = {
    "etcray.client.asynchronous": "etcray.client.aio.client",
    "etcray.client.asynchronous_auth": "etcray.client.aio.auth",
    "etcray.client.asynchronous_calls": "etcray.client.aio.caller",
    "etcray.client.asynchronous_changes": "etcray.client.aio.change_feed",
    "etcray.client.asynchronous_keeper": "etcray.client.aio.keep_alive",
    "etcray.client.asynchronous_lease": "etcray.client.aio.lease",
    "etcray.client.asynchronous_lock": "etcray.client.aio.lock",
    "etcray.client.asynchronous_watch": "etcray.client.aio.watch",
    "etcray.client.blocking": "etcray.client.generated.client",
    "etcray.client.blocking_auth": "etcray.client.generated.auth",
    "etcray.client.blocking_calls": "etcray.client.generated.caller",
    "etcray.client.blocking_changes": "etcray.client.generated.change_feed",
    "etcray.client.blocking_lease": "etcray.client.generated.lease",
    "etcray.client.blocking_lock": "etcray.client.generated.lock",
    "etcray.client.blocking_watch": "etcray.client.sync.watch",
    "etcray.client.forks": "etcray.client.core.forks",
    "etcray.client.gateways": "etcray.client.core.gateways",
    "etcray.client.identity": "etcray.client.core.identity",
    "etcray.client.objects.asynchronous_queue": "etcray.client.aio.queue",
    "etcray.client.objects.asynchronous_sync": "etcray.client.aio.synchronization",
    "etcray.client.objects.asynchronous_values": "etcray.client.aio.containers",
    "etcray.client.objects.blocking_queue": "etcray.client.generated.queue",
    "etcray.client.objects.blocking_sync": "etcray.client.generated.synchronization",
    "etcray.client.objects.blocking_values": "etcray.client.generated.containers",
    "etcray.client.requests": "etcray.client.core.requests",
    "etcray.client.tls": "etcray.client.core.tls",
    "etcray.client.watching": "etcray.client.core.watching",
    "etcray.launching.client_auth": "etcray.config.client_auth",
    "etcray.launching.client_tls": "etcray.config.client_tls",
    "etcray.launching.history_options": "etcray.config.history_options",
    "etcray.launching.option_table": "etcray.config.option_table",
    "etcray.launching.options": "etcray.config.options",
    "etcray.launching.restoring": "etcray.config.restore_options",
    "etcray.spec": "etcray.protocol.spec",
    "etcray.status": "etcray.protocol.status",
    "etcray.tuning": "etcray.protocol.tuning",
    "etcray_storage.progress": "etcray_storage.support.progress",
    "etcray_storage.query_limits": "etcray_storage.query.limits",
}

CLASSES: Final = {
    ("etcray.client.forks", "Belonging"): ("etcray.client.core.forks", "ProcessBound"),
    ("etcray.maps.records", "MapChangedError"): ("etcray.maps.errors", "MapChangedError"),
    ("etcray.tuning", "GatewayPlace"): ("builtins", "str"),
    ("etcray.tuning", "Transport"): ("etcray.protocol.spec", "Transport"),
}
"""The classes that did not move with their module."""


def present_name(module: str, name: str) -> tuple[str, str]:
    return CLASSES.get((module, name)) or (MODULES.get(module, module), name)
