"""Everything that the control loop needs from outside: time, nodes, actors, processes and disks.

`RayRuntime` is the implementation for real clusters. The tests have a simulated one.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent import futures
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from etcray.protocol.spec import ClusterSpec, MemberSpec, Secrets
from etcray.runtime import inventory, ray_private, ray_runtime, raylets, spec_secrets, state_file
from etcray.runtime.activity_probe import probe_function
from etcray.runtime.node_verdict import Contact
from etcray.supervisor.calls import Method
from etcray.supervisor.placement.disks import inspector, remover
from etcray.supervisor.placement.matching import check_directory
from etcray.supervisor.records import ActorFactory, ActorRecord
from etcray.support.disk_thread import DiskThread
from etcray.support.event_log import output_of
from etcray.support.processes import ProcessWatch, wait_until_gone
from etcray.support.tick_clock import TickClock
from etcray_storage.errors import DataDirectoryError

TICK_SECONDS: Final = 0.5
"""A longer gap between two readings of the clock means that the process was paused; see `tick_clock`."""
EXIT_SECONDS: Final = 5.0
"""The longest wait for killed processes to end."""
READ_SECONDS: Final = 10.0
"""How long a new supervisor waits for `cluster.json`, before it relies on the members' copies."""


class Runtime(Protocol):
    """The supervisor's interface to Ray. Handles are opaque. Futures fail with Ray's exceptions, and may
    complete on any thread."""

    own_node: str
    """The ID of the supervisor's Ray node. Methods without a `node` act there."""

    def now(self) -> float:
        """Monotonic seconds, without the time during which this process was paused."""

    def wait(self, seconds: float) -> list[str]:
        """Sleep until the timeout, `wake`, or the end of watched processes, whose names are returned."""

    def wake(self) -> None:
        """End the current or the next `wait`. Thread-safe."""

    def address(self) -> str:
        """Ray's address, for `--address`."""

    def live_nodes(self) -> list[dict[str, Any]]:
        """Return the live nodes in the format of `ray.nodes()`."""

    def draining_nodes(self) -> frozenset[str]:
        """Return the nodes that are being drained. Raises MissingNameError if this Ray does not report
        them."""

    def probe_node(self, node: dict[str, Any], listed: Sequence[dict[str, Any]]) -> Future[Contact]:
        """See `raylets.probe`. The result never fails."""

    def node_of(self, handle: Any) -> str:
        """The node on which Ray believes the actor to run; empty if it has no known process."""

    def look_at(self, record: ActorRecord) -> Future[bool]:
        """Whether the actor works; see `activity_probe`. The result fails if that cannot be found out."""

    def create_actor(self, record: ActorRecord, cluster: ClusterSpec, node: str) -> Any:
        """Return the new actor's handle. Raises ValueError if its name is still taken."""

    def find_actor(self, name: str) -> Any:
        """The handle of a named actor, or None."""

    def actor_names(self, prefix: str) -> list[str]: ...

    def kill_actor(self, handle: Any) -> None:
        """End the actor and free its name. Idempotent."""

    def call(self, handle: Any, method: Method[Any], *arguments: Any) -> Future[Any]:
        """Start a call. Calls are not ordered, and one that fails may still have been executed."""

    def wait_for(self, calls: Sequence[Future[Any]], seconds: float) -> list[Any]:
        """The replies that arrive within the timeout. Failed calls are left out."""

    def watch_process(self, name: str, process_id: int) -> bool:
        """Have `wait` report the end of this process. False if it has ended already."""

    def forget_process(self, name: str) -> None: ...

    def wait_for_exit(self, process_ids: list[int]) -> None: ...

    def output_of(self, process_id: int) -> str:
        """The path of the process's standard error; empty if unknown."""

    def inspect_directory(self, node: str, directory: str) -> Future[Any]:
        """The fields of a `disks.Copy`, or None for a missing or empty directory."""

    def scan_directory(self, node: str, directory: str) -> Future[Any]:
        """The result of `inventory.scanner` for the cluster's directory."""

    def check_directory(self, member: MemberSpec) -> None:
        """Raises OperatingError if the member's directory is missing, empty or unreadable."""

    def set_aside(self, node: str, member: MemberSpec) -> Future[Any]:
        """Rename the directory of a removed member, unless it has another owner."""

    def load_spec(self, directory: str, name: str) -> ClusterSpec | None:
        """Raises DataDirectoryError."""

    def has_spec(self, directory: str, spec: ClusterSpec) -> bool:
        """Whether `cluster.json` has this version of the spec. The members' copies do not count."""

    def save_spec(self, directory: str, spec: ClusterSpec) -> Future[None]:
        """Replace `cluster.json` if this node has this cluster's. The result is done unless the disk is slow,
        and may fail with DataDirectoryError."""


class RayRuntime:
    """The `Runtime` of a supervisor in a Ray actor."""

    def __init__(self, classes: Mapping[type[ActorRecord], ActorFactory]) -> None:
        self.own_node = ray_runtime.own_node()
        self._classes = classes
        self._clock = TickClock(time.monotonic, TICK_SECONDS)
        self._processes = ProcessWatch()
        self._probes = futures.ThreadPoolExecutor(raylets.PROBES_MAX, "probe")
        self.disk: Final = DiskThread()
        """The only user of this node's data directory."""

    def now(self) -> float:
        return self._clock()

    def wait(self, seconds: float) -> list[str]:
        return self._processes.wait(seconds)

    def wake(self) -> None:
        self._processes.wake()

    def address(self) -> str:
        return ray_runtime.connection()[0]

    def live_nodes(self) -> list[dict[str, Any]]:
        return ray_runtime.living_nodes()

    def draining_nodes(self) -> frozenset[str]:
        return ray_private.draining_nodes()

    def probe_node(self, node: dict[str, Any], listed: Sequence[dict[str, Any]]) -> Future[Contact]:
        return self._probes.submit(raylets.probe, node, listed)

    def node_of(self, handle: Any) -> str:
        try:
            return ray_private.process_of_actor(handle)[0]
        except ray_private.MissingNameError:
            return ""

    def look_at(self, record: ActorRecord) -> Future[bool]:
        """A new worker looks, because the connections of an old one may still suffer from a network cut."""
        future: Future[bool] = Future()
        future.set_exception(LookupError("the actor has no known process"))
        with ray_runtime.ignoring_ray_errors(), suppress(ray_private.MissingNameError):
            node, process_id = ray_private.process_of_actor(record.handle)
            if node:
                arguments = record.handle, process_id, *record.question
                future = ray_runtime.run_on(node, probe_function(), *arguments, is_last=True).future()
        return future

    def create_actor(self, record: ActorRecord, cluster: ClusterSpec, node: str) -> Any:
        actor_class, arguments = self._classes[type(record)](), record.arguments(cluster)
        options = record.options(cluster) | (ray_runtime.past_other_nodes() if record.pin else {})
        return ray_runtime.create_actor(
            actor_class, arguments, name=record.ray_name, node=node, options=options
        )

    def find_actor(self, name: str) -> Any:
        return ray_runtime.find_actor(name)

    def actor_names(self, prefix: str) -> list[str]:
        return ray_runtime.actor_names(prefix)

    def kill_actor(self, handle: Any) -> None:
        ray_runtime.end_actor(handle)

    def call(self, handle: Any, method: Method[Any], *arguments: Any) -> Future[Any]:
        if method.function is None:
            reference = getattr(handle, method.name).remote(*arguments)
        else:
            reference = handle.__ray_call__.remote(method.function, *arguments)
        future: Future[Any] = reference.future()
        return future

    def wait_for(self, calls: Sequence[Future[Any]], seconds: float) -> list[Any]:
        done = futures.wait(calls, seconds).done
        return [call.result() for call in calls if call in done and call.exception() is None]

    def watch_process(self, name: str, process_id: int) -> bool:
        return self._processes.watch(name, process_id)

    def forget_process(self, name: str) -> None:
        self._processes.forget(name)

    def wait_for_exit(self, process_ids: list[int]) -> None:
        wait_until_gone(process_ids, EXIT_SECONDS)

    def output_of(self, process_id: int) -> str:
        return output_of(process_id)

    def inspect_directory(self, node: str, directory: str) -> Future[Any]:
        return self._run_on(node, inspector(), directory)

    def scan_directory(self, node: str, directory: str) -> Future[Any]:
        return self._run_on(node, inventory.scanner(), directory, is_last=True)  # leaves no idle worker

    def check_directory(self, member: MemberSpec) -> None:
        checked = self.disk.submit(partial(check_directory, member))
        if checked.done():  # otherwise the member finds out itself
            checked.result()

    def set_aside(self, node: str, member: MemberSpec) -> Future[Any]:
        return self._run_on(node, remover(), member.data_directory, f"{member.id:x}")

    def load_spec(self, directory: str, name: str) -> ClusterSpec | None:
        return self._read(partial(state_file.load, Path(directory), name))

    def has_spec(self, directory: str, spec: ClusterSpec) -> bool:
        try:
            stored = self._read(partial(state_file.read, Path(directory)))
        except DataDirectoryError:
            return False
        return stored is not None and (stored.cluster_id, stored.age) == (spec.cluster_id, spec.age)

    def _read(self, read: Callable[[], ClusterSpec | None]) -> ClusterSpec | None:
        stored = self.disk.submit(read, READ_SECONDS)
        return stored.result() if stored.done() else None

    def save_spec(self, directory: str, spec: ClusterSpec) -> Future[None]:
        spec_secrets.remember(Secrets(spec.token, spec.authority))  # the CA may have come from the log
        return self.disk.submit(partial(_save_if_present, Path(directory), spec))

    def _run_on(
        self, node: str, function: Callable[..., Any], *arguments: Any, is_last: bool = False
    ) -> Future[Any]:
        """On the supervisor's own node this needs no Ray task, which saves starting a worker."""
        if node == self.own_node:
            return self.disk.submit(partial(function, *arguments))
        future: Future[Any] = ray_runtime.run_on(node, function, *arguments, is_last=is_last).future()
        return future


def _save_if_present(path: Path, spec: ClusterSpec) -> None:
    if os.path.exists(path / state_file.FILE_NAME) and not state_file.is_of_other_cluster(path, spec):
        state_file.save(path, spec)
