"""Keeps the module names of released versions importable: programs import them, and pickles name them.

An old name gives the module that is now at the new name, not a copy of it. Where that would not help a
program of the old version, the import fails with an error that names the upgrade.
"""

from __future__ import annotations

from importlib.machinery import ModuleSpec
from types import ModuleType

import etcray_storage.moved as storage

MOVED = {
    # The classes of the parameters of `Cluster.launch`.
    "etcray.launching.client_auth": "etcray.config.client_auth",
    "etcray.launching.client_tls": "etcray.config.client_tls",
    "etcray.launching.history_options": "etcray.config.history_options",
    "etcray.launching.options": "etcray.config.options",
    # Clients and handles, which can be part of a stored value, a queue's item or a job's result.
    "etcray.client.asynchronous": "etcray.client.aio.client",
    "etcray.client.asynchronous_calls": "etcray.client.aio.caller",
    "etcray.client.asynchronous_lease": "etcray.client.aio.lease",
    "etcray.client.blocking": "etcray.client.generated.client",
    "etcray.client.blocking_calls": "etcray.client.generated.caller",
    "etcray.client.blocking_lease": "etcray.client.generated.lease",
    "etcray.client.objects.asynchronous_queue": "etcray.client.aio.queue",
    "etcray.client.objects.asynchronous_sync": "etcray.client.aio.synchronization",
    "etcray.client.objects.asynchronous_values": "etcray.client.aio.containers",
    "etcray.client.objects.blocking_queue": "etcray.client.generated.queue",
    "etcray.client.objects.blocking_sync": "etcray.client.generated.synchronization",
    "etcray.client.objects.blocking_values": "etcray.client.generated.containers",
    "etcray.client.asynchronous_auth": "etcray.client.aio.auth",
    "etcray.client.asynchronous_changes": "etcray.client.aio.change_feed",
    "etcray.client.asynchronous_lock": "etcray.client.aio.lock",
    "etcray.client.blocking_auth": "etcray.client.generated.auth",
    "etcray.client.blocking_changes": "etcray.client.generated.change_feed",
    "etcray.client.blocking_lock": "etcray.client.generated.lock",
    "etcray.client.asynchronous_watch": "etcray.client.aio.watch",
    "etcray.client.blocking_watch": "etcray.client.sync.watch",
    "etcray.client.gateways": "etcray.client.core.gateways",
    "etcray.client.identity": "etcray.client.core.identity",
    "etcray.client.requests": "etcray.client.core.requests",
    "etcray.client.tls": "etcray.client.core.tls",
    "etcray.client.watching": "etcray.client.core.watching",
    # The layout up to 3668e8d9. A package's entry also covers the modules below it.
    "etcray.gateway.console": "etcray.addons.console",
    "etcray.gateway.postgres": "etcray.addons.postgres",
    "etcray.history.source": "etcray.addons.following",
    "etcray.launching.auto_restore": "etcray.launching.preparation.auto_restore",
    "etcray.launching.awaiting_nodes": "etcray.launching.nodes.awaiting_nodes",
    "etcray.launching.claiming": "etcray.launching.inspection.claiming",
    "etcray.launching.deciding": "etcray.launching.rules.deciding",
    "etcray.launching.environments": "etcray.launching.nodes.environments",
    "etcray.launching.gathering": "etcray.launching.inspection.gathering",
    "etcray.launching.inquiry": "etcray.launching.inspection.inquiry",
    "etcray.launching.platforms": "etcray.launching.nodes.platforms",
    "etcray.launching.preflight": "etcray.launching.preparation.preflight",
    "etcray.launching.preparing": "etcray.launching.preparation.preparing",
    "etcray.launching.probing": "etcray.launching.inspection.probing",
    "etcray.launching.readiness": "etcray.launching.serving.readiness",
    "etcray.launching.restoring": "etcray.launching.preparation.restoring",
    "etcray.launching.systemd": "etcray.launching.serving.systemd",
    "etcray.launching.wording": "etcray.launching.rules.wording",
    "etcray.mirror": "etcray.addons.mirror",
    "etcray.operations.migration": "etcray.addons.migration",
    **storage.MOVED,
}
_FORMER = {new: old for old, new in MOVED.items()}
# Not in _FORMER: e5b45ba8 has stored hashes with the new name.
MOVED["etcray.launching.option_table"] = "etcray.config.option_table"
# Nor are these, which only 7824fbb's pickles of leases name.
MOVED["etcray.client.asynchronous_keeper"] = "etcray.client.aio.keep_alive"
MOVED["etcray.client.forks"] = "etcray.client.core.forks"

REMOVED = {
    # The workers of `map` up to 6bae7a63. Their drivers could not read the replies of today's workers.
    *(f"etcray.maps.{name}" for name in ("actor", "arguments", "causes", "columns", "draining", "schemas")),
    "etcray.maps.task",
    # What a start and `etcray logs` ran on other nodes, up to 33fda989.
    *(f"etcray.launching.{name}" for name in ("existing_data", "outdated_data")),
    "etcray.runtime.log_places",
}


def upgrade_error(module: str) -> ModuleNotFoundError:
    return ModuleNotFoundError(
        f"etcray was upgraded while this program was running, and only one of the two versions has {module}. "
        "Start the program again; its `map` jobs then resume"
    )


def former_name(module: str) -> str:
    """The name under which a module was released. Stored hashes of classes and functions use it."""
    return storage.renamed(module, _FORMER) or module


def present_name(module: str) -> str | None:
    """None for a module that has not moved."""
    return storage.renamed(module, MOVED)


class Importer(storage.Importer):
    """It finds the storage's old names too, because `own_release` comes before the storage's own importer."""

    def __init__(self) -> None:
        super().__init__(MOVED)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in REMOVED else super().find_spec(name)  # type: ignore[arg-type]

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in REMOVED:
            raise upgrade_error(module.__name__)
        super().exec_module(module)
