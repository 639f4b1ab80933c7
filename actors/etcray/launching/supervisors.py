"""Creates a cluster's supervisor, and replaces one whose node is gone although Ray still lists it."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from etcray.launching.finding import find_supervisor
from etcray.protocol.spec import supervisor_actor_name
from etcray.runtime import ray_private, ray_runtime, raylets, succession
from etcray.runtime.node_verdict import Contact, State, Verdict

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


class Absence:
    """The evidence that an absent node holds the supervisor, from one launcher's checks in a row."""

    def __init__(self) -> None:
        self._node = ""
        self._verdict = Verdict()
        self._unstarted_since: float | None = None

    @property
    def is_suspected(self) -> bool:
        return self._verdict.state is not State.PRESENT or self._unstarted_since is not None

    def observe(self, node: str, contacts: Mapping[str, Contact], replace_after: float, now: float) -> bool:
        """Returns whether to replace the supervisor on `node`, which is empty if it has no process. The
        launcher has just reached Ray's head, so a silent node is missed."""
        if node != self._node:
            self._node, self._verdict = node, Verdict()
        if not node and set(contacts.values()) - {Contact.ANSWERS}:
            self._unstarted_since = now if self._unstarted_since is None else self._unstarted_since
            return now - self._unstarted_since >= RESTART_SECONDS
        self._unstarted_since = None
        self._verdict.probed(contacts.get(node, Contact.ANSWERS), now, now)
        self._verdict.count(now, replace_after, is_missed=True)
        return self._verdict.is_given_up


class Watch:
    """A launcher's watch over a supervisor that does not answer."""

    def __init__(self, cluster: str, factories: Factories, report: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._factories = factories
        self._report = report
        self._absence = Absence()

    def answered(self) -> None:
        self._absence = Absence()

    def settle(self) -> None:
        """Return once the supervisor, if there is one, is not held by an absent node."""
        self.check()
        while self._absence.is_suspected:
            self._report("waiting for the supervisor: a Ray node that may hold it does not answer")
            time.sleep(POLL_SECONDS)
            self.check()

    def check(self) -> None:
        """Replace the supervisor if it is time. Does nothing without Ray's head."""
        now = time.monotonic()
        absence, self._absence = self._absence, Absence()
        with ray_runtime.ignoring_ray_errors(), suppress(ray_private.MissingNameError):
            # This call is the first, because the others have no timeout.
            record = None if ray_runtime.is_client() else succession.read(self._cluster)
            handle = record and find_supervisor(self._cluster)
            if record is None or handle is None or ray_private.actor_id(handle) != record.actor:
                return
            contacts = raylets.probe_all(ray_runtime.living_nodes(), ray_runtime.own_node())
            node, _process_id = ray_private.process_of_actor(handle)
            if absence.observe(node, contacts, record.replace_after_seconds, now):
                self._replace(handle, record)
            else:
                self._absence = absence

    def _replace(self, handle: Any, record: succession.SupervisorRecord) -> None:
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
