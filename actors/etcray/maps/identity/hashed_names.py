# etcray: pure
"""The names under which etcray's own modules count in a hash.

An item may hold a client, a queue or another public object, and its stored hash includes the module of that
class. These names are therefore a part of the stored format: no value here may change, and a module with a
public class that moves needs a row that gives its present name.
"""

from __future__ import annotations

from typing import Final

_HASHED_AS: Final = {
    "etcray.client.aio.auth": "etcray.client.asynchronous_auth",
    "etcray.client.aio.caller": "etcray.client.asynchronous_calls",
    "etcray.client.aio.change_feed": "etcray.client.asynchronous_changes",
    "etcray.client.aio.client": "etcray.client.asynchronous",
    "etcray.client.aio.containers": "etcray.client.objects.asynchronous_values",
    "etcray.client.aio.lease": "etcray.client.asynchronous_lease",
    "etcray.client.aio.lock": "etcray.client.asynchronous_lock",
    "etcray.client.aio.queue": "etcray.client.objects.asynchronous_queue",
    "etcray.client.aio.synchronization": "etcray.client.objects.asynchronous_sync",
    "etcray.client.aio.watch": "etcray.client.asynchronous_watch",
    "etcray.client.core.gateways": "etcray.client.gateways",
    "etcray.client.core.identity": "etcray.client.identity",
    "etcray.client.core.requests": "etcray.client.requests",
    "etcray.client.core.tls": "etcray.client.tls",
    "etcray.client.core.watching": "etcray.client.watching",
    "etcray.client.generated.auth": "etcray.client.blocking_auth",
    "etcray.client.generated.caller": "etcray.client.blocking_calls",
    "etcray.client.generated.change_feed": "etcray.client.blocking_changes",
    "etcray.client.generated.client": "etcray.client.blocking",
    "etcray.client.generated.containers": "etcray.client.objects.blocking_values",
    "etcray.client.generated.lease": "etcray.client.blocking_lease",
    "etcray.client.generated.lock": "etcray.client.blocking_lock",
    "etcray.client.generated.queue": "etcray.client.objects.blocking_queue",
    "etcray.client.generated.synchronization": "etcray.client.objects.blocking_sync",
    "etcray.client.sync.watch": "etcray.client.blocking_watch",
    "etcray.config.client_auth": "etcray.launching.client_auth",
    "etcray.config.client_tls": "etcray.launching.client_tls",
    "etcray.config.history_options": "etcray.launching.history_options",
    "etcray.config.options": "etcray.launching.options",
    "etcray_storage.query.limits": "etcray_storage.query_limits",
    "etcray_storage.support.compiled": "etcray_storage.compiled",
    "etcray_storage.support.progress": "etcray_storage.progress",
}


def hashed_name(module: str) -> str:
    return _HASHED_AS.get(module, module)
