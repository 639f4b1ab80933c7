"""Creates a cluster's supervisor, and replaces one whose node is gone although Ray still lists it."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from etcray.launching.finding import find_supervisor
from etcray.protocol.spec import supervisor_actor_name
from etcray.runtime import ray_private, ray_runtime, raylets, succession
from etcray.runtime.raylets import Contact

CONCURRENCY: Final = 16
RESTART_SECONDS: Final = 15.0
"""Ray may hand a restart to any listed node, and then waits for it. So while a node is absent, a supervisor
that has had no process for this long is replaced."""
POLL_SECONDS: Final = 3.0
NAME_PAUSE_SECONDS: Final = 0.05

Factories = Sequence[Callable[[], type[Any]]]


def create(cluster: str, spec: bytes, factories: Factories) -> Any:
    """Creates the supervisor on this node. It moves only if the node dies. Raises ValueError if the cluster
    has one."""
    from etcray.supervisor.actor import Supervisor

    node = ray_runtime.own_node()
    here = next(one for one in ray_runtime.living_nodes() if one["NodeID"] == node)
    options = {
        # Ray ignores a soft node affinity of an actor that requests no resource, and picks a random node.
        "memory": 1 if here["Resources"].get("memory") else None,
        "max_restarts": -1,
        "max_task_retries": -1,
        "max_concurrency": CONCURRENCY,
        "scheduling_strategy": ray_runtime.on_node(node, or_elsewhere=True),
    }
    name = supervisor_actor_name(cluster)
    return ray_runtime.create_actor(Supervisor, (spec, *factories), name=name, node=node, options=options)


class Watch:
    """A launcher's watch over a supervisor that does not answer."""

    def __init__(self, cluster: str, factories: Factories, report: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._factories = factories
        self._report = report
        self._absent_since: float | None = None

    def answered(self) -> None:
        self._absent_since = None

    def settle(self) -> None:
        """Return once the supervisor, if there is one, is not held by an absent node."""
        self.check()
        while self._absent_since is not None:
            self._report("waiting for the supervisor: a Ray node that may hold it does not answer")
            time.sleep(POLL_SECONDS)
            self.check()

    def check(self) -> None:
        """Replace the supervisor if it is time. Does nothing without Ray's head."""
        now = time.monotonic()
        since, self._absent_since = self._absent_since or now, None
        with ray_runtime.ignoring_ray_errors(), suppress(ray_private.MissingNameError):
            # This call is the first, because the others have no timeout.
            record = None if ray_runtime.is_client() else succession.read(self._cluster)
            handle = record and find_supervisor(self._cluster)
            if record is None or handle is None or ray_private.actor_id(handle) != record.actor:
                return
            contacts = raylets.probe_all(ray_runtime.living_nodes(), ray_runtime.own_node())
            seconds = patience(ray_private.node_of_actor(handle), contacts, record.replace_after_seconds)
            if seconds is not None and now - since >= seconds:
                self._replace(handle, record)
            elif seconds is not None:
                self._absent_since = since

    def _replace(self, handle: Any, record: succession.Record) -> None:
        self._report("warning: the supervisor's Ray node is gone; starting a new supervisor on this node")
        variables = {**record.environment.get("env_vars", {}), succession.SUCCESSOR_VARIABLE: "1"}
        succession.note_replaced(self._cluster, record.actor)
        ray_runtime.end_actor(handle)
        deadline = time.monotonic() + RESTART_SECONDS
        while find_supervisor(self._cluster) == handle and time.monotonic() < deadline:
            time.sleep(NAME_PAUSE_SECONDS)
        # The name is taken if another launcher was faster.
        with ray_runtime.using({**record.environment, "env_vars": variables}), suppress(ValueError):
            create(self._cluster, record.spec, self._factories)


def successor_of(cluster: str, handle: Any) -> Any:
    """The cluster's supervisor if a launcher has replaced that of `handle`, else None."""
    with ray_runtime.ignoring_ray_errors(), suppress(ray_private.MissingNameError):
        if not ray_runtime.is_client() and ray_private.actor_id(handle) in succession.replaced(cluster):
            deadline = time.monotonic() + RESTART_SECONDS
            while time.monotonic() < deadline:
                if (found := find_supervisor(cluster)) is not None and found != handle:
                    return found
                time.sleep(NAME_PAUSE_SECONDS)
    return None


def patience(node: str, contacts: dict[str, Contact], replace_after: float) -> float | None:
    """After how many seconds to replace a supervisor on `node`, which is empty if it has no process. None if
    it is left to Ray."""
    if not node:
        return None if set(contacts.values()) <= {Contact.ANSWERS} else RESTART_SECONDS
    seconds = {Contact.ENDED: 0.0, Contact.SILENT: replace_after or raylets.LOST_SECONDS}
    return seconds.get(contacts.get(node, Contact.ANSWERS))
