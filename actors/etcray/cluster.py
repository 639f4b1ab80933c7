"""`Cluster`: a Python program's handle on a running cluster."""

from __future__ import annotations

import atexit
import dataclasses
import logging
import os
import threading
import time
import warnings
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from os import PathLike
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, Unpack

import msgspec

from etcray.config.client_tls import files_for_own_clients
from etcray.config.launch_keywords import LaunchKeywords
from etcray.config.option_table import (
    OPTIONS,
    LaunchOptions,
    options_from,
    taking_all_options,
    value_of,
    without,
)
from etcray.errors import (
    ClusterNotFoundError,
    ClusterRunningError,
    NodeError,
    NotBackedUpError,
    NotReadyError,
    RayError,
    naming_parameters,
)
from etcray.health import kinds
from etcray.launching import finding, ray_client, supervisors
from etcray.launching import launch as launching
from etcray.launching.facts import Action
from etcray.launching.finding import GatewayFinder, advice, client_urls, finder_of, places
from etcray.launching.nodes import environments
from etcray.launching.serving.readiness import Waiting, notes_of_copy
from etcray.maps.calls import Programs
from etcray.operations import unmatched_prefixes
from etcray.operations.backing_up import (
    back_up,
    scheduled_location,
    wait_for_continuous_backups,
    wait_for_history,
)
from etcray.operations.cluster_membership import CHANGE_SECONDS, Membership, Teller, free_name, silent
from etcray.operations.reconfiguring import reconfigure
from etcray.operations.restarting import restart
from etcray.operations.stopping import loss_by_stop
from etcray.protocol.status import ClusterStatus, Death
from etcray.runtime import ray_connection, ray_deaths, ray_runtime, run_file
from etcray.runtime.ray_connection import RaySession
from etcray.runtime.ray_runtime import STATUS_SECONDS
from etcray.support.durations import Seconds, to_seconds
from etcray.support.job_paths import persistent_location
from etcray.support.quantities import OFF
from etcray.support.tick_clock import TickClock
from etcray_storage.protocol.types import MemberId

if TYPE_CHECKING:
    from etcray.client import AsyncClient, Client
    from etcray.client.sql import Parameters, SqlResult
    from etcray.maps.workers.pool import RayAccess
    from etcray.protocol.history import BackupReply

__all__ = ["Cluster", "Teller", "free_name"]

CONFIGURE_SECONDS: Final = 30.0

JOB_VARIABLE: Final = "RAY_JOB_CONFIG_JSON_ENV_VAR"
"""Set by `ray job submit`. Ray applies the job's runtime environment to any Ray that the program starts,
where its packages do not exist."""

HISTORY_START_SECONDS: Final = 30.0
"""How long a query waits for the history, which may still be starting when a launch returns."""

LAUNCHER_SECONDS: Final = 30.0
"""How long `stop` waits for the cluster's `etcray up` process to end."""

LOOK_SECONDS: Final = 0.5
"""How long one poll of the status may block."""


_launches: Final[dict[tuple[int, str], tuple[Cluster, LaunchOptions]]] = {}
"""The result of the last `Cluster.launch` and its options, by process and name."""


def _running_as(options: LaunchOptions) -> Cluster | None:
    """The cluster that this program has launched with these options, if it still runs."""
    cluster, before = _launches.get((os.getpid(), options.name), (None, options))
    if cluster is None or not cluster._is_held:
        return None
    try:
        cluster.status()
    except (ClusterNotFoundError, RayError):
        cluster._stop()  # it was ended from outside, and the handle still holds its directory
        return None
    differing = [row.keyword for row in OPTIONS.values() if value_of(options, row) != value_of(before, row)]
    if differing:
        raise ClusterRunningError(
            f"this program already runs a cluster named {options.name!r}, launched with other values of "
            f"{', '.join(differing)}. Call its stop() or Cluster.connect({options.name!r}).stop() first"
        )
    return cluster


def with_address_of_job(options: LaunchOptions) -> LaunchOptions:
    is_in_job = options.address is None and JOB_VARIABLE in os.environ and not ray_connection.is_connected()
    return dataclasses.replace(options, address="auto") if is_in_job else options


def _warn(step: str) -> None:
    """A `Teller` gets lines of text, of which warnings have this prefix."""
    if step.startswith("warning: "):
        warnings.warn(step.removeprefix("warning: "), RuntimeWarning, stacklevel=2)


def _wait_for_up_command(record: run_file.RunRecord) -> None:
    """`etcray up` holds its cluster's name and directory until it notices that the cluster has stopped."""
    if record.ray_directory and ray_connection.is_connected():
        return  # it stops its own Ray before it ends, which would kill a task that waits here
    if not record.wait_for_launcher(LAUNCHER_SECONDS):
        warnings.warn(
            f"cluster {record.name!r} is stopped, but its `etcray up` (process {record.process_id}) has not "
            "ended. The next start is refused until it has",
            RuntimeWarning,
            stacklevel=3,
        )


class Cluster(Membership, Programs):
    """A handle on a cluster, from `launch` or `connect`. Thread-safe.

    As a context manager, it stops a cluster that this program launched, and only disconnects from one that it
    connected to, or that `stop` refuses to stop. It can be passed to and from Ray tasks: a copy connects by
    name when it is first used.
    """

    def __init__(
        self, name: str, supervisor: Any, session: RaySession, launched: launching.Launched | None
    ) -> None:
        """Use `launch` or `connect` instead."""
        self._set_up(name, session.address, launched)
        self._connection: tuple[Any, RaySession] | None = supervisor, session
        """The supervisor and the session; None in a copy that has not been used yet."""

    def _set_up(self, name: str, address: str, launched: launching.Launched | None) -> None:
        self.name = name
        self._address = address
        self._connection = None
        self._launched = launched
        self._asked: Any = None
        """The pending status call, if the last `look` timed out."""
        self._owes_changes = launched is not None and not launched.outcome.action.was_running
        """The settings that this launch has changed are still to be reported."""
        self._is_held = True
        self._ending = threading.RLock()

    def __getstate__(self) -> tuple[str, str]:
        return self.name, self._address

    def __setstate__(self, state: tuple[str, str]) -> None:
        self._set_up(*state, None)

    @property
    def _supervisor(self) -> Any:
        return self._connected()[0]

    @property
    def _session(self) -> RaySession:
        return self._connected()[1]

    def _connected(self) -> tuple[Any, RaySession]:
        if self._connection is None:
            with self._ending:
                if self._connection is None:
                    if not self._is_held:
                        raise ClusterNotFoundError("this program has closed the cluster: use Cluster.connect")
                    # A task may reach the same Ray at another address than the process that sent the handle.
                    address = "auto" if ray_connection.is_connected() else self._address
                    self._connection = Cluster.connect(self.name, address)._connected()
        return self._connection

    @classmethod
    @taking_all_options
    def launch(
        cls,
        nodes: int | None = None,
        gateways: int | None = None,
        name: str = "default",
        data_dir: str | PathLike[str] = "./etcray-data",
        listen: str | None = None,
        address: str | None = None,
        *,
        timeout: Seconds | None = None,
        **options: Unpack[LaunchKeywords],
    ) -> Cluster:
        """Start a cluster, or restart the one in `data_dir`, and wait until it serves (see `wait_ready`).

        `nodes` is 1, 3, 5 or 7 (default: as stored, else 3). The cluster runs in the Ray at `address` ("auto"
        finds one). The default is the Ray of this program or job. In both cases the cluster outlives the
        program. If there is no such Ray, the cluster runs in a new local Ray and ends with the program.

        In a new Ray, gateways listen on consecutive ports from `listen` (127.0.0.1:2379); port 0 picks free
        ones. In an existing Ray, each machine (up to `gateways`) has a gateway at its own address, unless
        `listen` names a host. If that Ray demands a token or a certificate, these gateways serve only its
        machines until authentication is enabled.

        Every option of `etcray up` is a keyword, with underscores for dashes. Its value is the flag's text or
        a Python value: `quota_backend_bytes="8G"`, `history=False`, `backup_every=3600`,
        `tune={"append_bytes": 65536}`. Omitted options keep their stored values. `client_tls`,
        `client_auth`, `backups` and `from_backup` also take several options as one object.

        If this program already runs the cluster with the same options, as when a notebook's cell is run
        again, that handle is returned. If an earlier run of the program has left the cluster running in a Ray
        cluster, this one takes it over.

        Raises ClusterError (see `etcray.errors`) or DataDirectoryError; nothing is left running then."""
        first = {"nodes": nodes, "gateways": gateways, "name": name, "data_dir": data_dir}
        with naming_parameters():
            chosen = options_from({**first, "listen": listen, "address": address, **options})
        comparable = dataclasses.replace(chosen, data_dir=os.path.abspath(chosen.data_dir))
        if (running := _running_as(comparable)) is not None:
            running._wait_warning(timeout)
            return running
        cluster = cls.launch_with(chosen, tell=_warn)
        try:
            assert cluster._launched is not None, "it was just launched"
            outcome = cluster._launched.outcome
            if chosen.auto_restore:
                logging.getLogger("etcray").warning("auto-restore: %s", outcome.summary)
            cluster._wait_warning(timeout)
        except BaseException:
            cluster._give_up()
            raise
        _launches[os.getpid(), chosen.name] = cluster, comparable
        return cluster

    @classmethod
    def launch_with(
        cls,
        options: LaunchOptions,
        *,
        tell: Callable[[str], None] = lambda step: None,
        factories: launching.Factories = launching.FACTORIES,
    ) -> Cluster:
        """Like `launch`, with all options, but without waiting: call `wait_ready`. `tell` is called with each
        slow step."""
        options = with_address_of_job(options)
        launch = ray_client.launch_on_head if ray_client.is_used(options.address) else launching.launch
        with nullcontext() if options.is_command else naming_parameters():
            launched = launch(options, tell, factories)
        cluster = cls(options.name, launched.supervisor, launched.session, launched)
        if launched.session.is_own:
            # atexit runs handlers in reverse order, so this one runs before Ray's.
            atexit.register(cluster.stop)
        if launched.outcome.has_settings_to_change:
            try:
                fixed = [name for name, row in OPTIONS.items() if not row.changeable]
                cluster.configure_with(without(options, fixed))
            except BaseException:
                cluster._give_up()
                raise
        return cluster

    def _wait_warning(self, timeout: Seconds | None) -> None:
        """A program sees no status, so it is warned of a condition that exposes data."""
        for exposed in kinds.SECRETS_EXPOSED.among(self.wait_ready(timeout, tell=_warn).conditions):
            _warn(f"warning: {exposed.message}. {exposed.advice}")

    def _give_up(self) -> None:
        """End a launch that has failed. A cluster that ran before it keeps running."""
        if self._launched is not None and self._launched.outcome.action.was_running:
            self.close()
        else:
            self._stop()

    @property
    def _is_launcher(self) -> bool:
        return self._launched is not None and self._launched.outcome.action is not Action.CONNECT

    @classmethod
    def connect(cls, name: str = "default", address: str | None = None) -> Cluster:
        """Find a running cluster by name. Without `address`, this looks in the Ray cluster that this program
        is connected to. If it is not connected, this tries the Ray that `etcray up` recorded on this machine,
        and then the Ray that this machine joined with `ray start`.

        Raises ClusterNotFoundError, or RayError if Ray cannot be joined. A program can be connected to only
        one Ray cluster at a time: close one handle before connecting to another Ray cluster, or use `Client`.
        """
        for place, token_path in places(name, address):
            session = ray_connection.join(place, token_path)
            try:
                with ray_connection.calls(session):
                    supervisor = finding.find_supervisor(name)
                    others = finding.names() if supervisor is None else []
            except BaseException:
                ray_connection.leave(session)
                raise
            if supervisor is not None:
                return cls(name, supervisor, session, None)
            ray_connection.leave(session)
        raise ClusterNotFoundError(
            f"no cluster named {name!r} is running in the Ray at {session.address}. {advice(name, others)}"
        )

    # --- use ----------------------------------------------------------------------------------

    @property
    def endpoints(self) -> tuple[str, ...]:
        """HOST:PORT of every gateway, for any etcd client."""
        return self.status().endpoints

    @property
    def runtime_env(self) -> dict[str, Any]:
        """The runtime environment for tasks that use etcray on nodes to which the launch shipped it:
        `task.options(runtime_env=cluster.runtime_env)`. Empty if the launch added nothing."""
        return self._task_environment(None)

    def _task_environment(self, own: Mapping[str, Any] | None) -> dict[str, Any]:
        added = environments.added_to(self._actors_environment())
        with ray_connection.calls(self._session):
            return environments.with_job(added, own)

    def _actors_environment(self) -> dict[str, Any]:
        if self._session.is_own:
            return {}
        with ray_connection.calls(self._session):
            asked = {"": ray_runtime.environment_of(self._supervisor)}
            answer = ray_runtime.outcomes(asked, STATUS_SECONDS).get("")
        if isinstance(answer, dict):
            return answer
        if answer is None:
            raise NotReadyError(
                f"the supervisor of {self.name!r} has not answered for {STATUS_SECONDS:.0f} s"
            )
        raise self._ended(answer) from answer

    def _ended(self, error: Exception) -> ClusterNotFoundError | NodeError:
        """Translates Ray's error from a call to the supervisor."""
        if problem := ray_runtime.start_problem(error):
            node = ray_runtime.node_in(error)
            where = f"Ray node {node}" if node else "its Ray node"
            return NodeError(f"the supervisor of {self.name!r} cannot start on {where}: {problem}")
        return ClusterNotFoundError(f"the cluster {self.name!r} is no longer running")

    def client(self, timeout: Seconds = 5.0, user: str | None = None, password: str | None = None) -> Client:
        """A new client that uses the nearest gateway and fails over to the others. While this process is
        connected to Ray, it also finds gateways that start later. It can be passed to Ray tasks, including
        its credentials, and prefers the gateway of the task's node there."""
        from etcray.client import Client

        access, finder = self._access()
        return Client(timeout=timeout, user=user, password=password, **access)._follow(finder)

    def async_client(
        self, timeout: Seconds = 5.0, user: str | None = None, password: str | None = None
    ) -> AsyncClient:
        """As `client`, for asyncio."""
        from etcray.client import AsyncClient

        access, finder = self._access()
        return AsyncClient(timeout=timeout, user=user, password=password, **access)._follow(finder)

    def _access(self) -> tuple[dict[str, Any], GatewayFinder | None]:
        """A client's endpoint and TLS arguments, and a finder for gateways that start later."""
        status = self.status()
        with ray_connection.calls(self._session):
            endpoints = finding.endpoints_for_client(status)
        return {"endpoints": endpoints, **files_for_own_clients(status)}, finder_of(status)

    def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        *,
        stale: bool = False,
        timeout: Seconds | None = None,
        rows_max: int | None = None,
        time_zone: str | None = None,
        show_secrets: bool = False,
    ) -> SqlResult:
        """Run a SQL query without credentials; see `Client.sql`."""
        with self.client(HISTORY_START_SECONDS) as client:
            return client.sql(
                query,
                parameters,
                stale=stale,
                timeout=timeout,
                rows_max=rows_max,
                time_zone=time_zone,
                show_secrets=show_secrets,
            )

    def _ray_access(self, ray_options: Mapping[str, Any]) -> RayAccess:
        from etcray.maps.workers.pool import RayAccess

        if environment := self._task_environment(ray_options.get("runtime_env")):
            ray_options = {**ray_options, "runtime_env": environment}
        return RayAccess(
            lambda: ray_connection.calls(self._session), ray_options, ray_connection.hides_logs()
        )

    def backup(
        self,
        directory: str | PathLike[str] | None = None,
        *,
        keep: int | None = None,
        take_over: bool = False,
    ) -> BackupReply:
        """Back up the history to the URL of an object store, or into a directory on the history's machine.
        The default is the cluster's `backup_dir`. With `keep`, only that many of the newest backups are kept.

        `take_over` makes this cluster the owner of the location. Use it after the cluster was superseded, or
        after the backups there were lost. It fails while another cluster runs and backs up there. If that
        cluster returns, it refuses writes. The reply's `warnings` list damage found in earlier backups."""
        wait_for_history(self.status)
        with ray_connection.calls(self._session):
            location = scheduled_location(self.name) if directory is None else directory
            ray_client.check_absolute(location)
            return back_up(self.name, persistent_location(location), keep, take_over=take_over)

    def status(self) -> ClusterStatus:
        """The status of all actors. Raises ClusterNotFoundError if the cluster was stopped."""
        self._asked = None
        status = self.look(STATUS_SECONDS)
        if status is None:
            causes = "".join(f"; {one.name} died: {one.cause}" for one in self._unreported_deaths())
            raise NotReadyError(
                f"the supervisor of {self.name!r} has not answered for {STATUS_SECONDS:.0f} s{causes}"
            )
        return status

    def _unreported_deaths(self) -> list[Death]:
        with ray_connection.calls(self._session):
            return ray_deaths.unreported(self.name)

    def look(self, seconds: Seconds = LOOK_SECONDS) -> ClusterStatus | None:
        """Like `status`, for polling: None if the supervisor has not responded within `seconds`. The next
        call waits for the same response."""
        with ray_connection.calls(self._session) as ray:
            try:
                asked = self._asked or self._supervisor.status.remote()
                answered, _ = ray.wait([asked], timeout=to_seconds(seconds))
                self._asked = None if answered else asked
                return finding.supported_status(self.name, ray.get(asked)) if answered else None
            except ray.exceptions.OutOfMemoryError:
                return None  # Ray restarts the supervisor, but may not repeat the call
            except ray.exceptions.RayError as error:
                if self._follow_successor():
                    return self.look(seconds)
                raise self._ended(error) from error

    def _follow_successor(self) -> bool:
        """Switch to the supervisor that a launcher has created in place of this handle's, if there is one."""
        successor = None if self._session.is_own else supervisors.successor_of(self.name, self._supervisor)
        if successor is not None:
            self._connection, self._asked = (successor, self._session), None
        return successor is not None

    def _check_supervisor(self, watch: supervisors.Watch) -> None:
        if not self._session.is_own:
            with ray_connection.calls(self._session):
                watch.check()

    def client_urls(self, status: ClusterStatus) -> Mapping[MemberId, tuple[str, ...]]:
        """The client URLs of each member in that status, as in `etcdctl member list`."""
        with ray_connection.calls(self._session):
            return client_urls(status)

    def wait_ready(
        self,
        timeout: Seconds | None = None,
        *,
        watch: Callable[[ClusterStatus | None], None] = lambda status: None,
        tell: Teller = silent,
    ) -> ClusterStatus:
        """Wait until there is a leader and every gateway serves. An alarm may still block puts: see
        `ClusterStatus.alarms`. With `follow`, also wait up to 30 s for the copying to begin; if it does not,
        `tell` is called with a warning.

        `watch` is called with each polled status, or None if there was no response, and may raise to stop
        waiting.

        Raises NotReadyError after `timeout` seconds. Without a timeout, it is raised after two minutes in
        which nothing has progressed. It is also raised if so many members fail to open that no quorum is
        possible. The message says what is missing.
        """
        # An explicit timeout is real time. The progress check skips pauses, such as a laptop's sleep.
        clock = time.monotonic if timeout is not None else TickClock(time.monotonic, 2 * LOOK_SECONDS)
        waiting = Waiting(self.name, clock(), to_seconds(timeout))
        while True:
            status = self.look()
            if status is not None and status.serving and self._owes_changes:
                self._owes_changes = False
                for line in (*status.launch_changes, *self._prefix_warnings(status)):
                    tell(line)
            watch(status)
            if waiting.is_over(status, clock()):
                assert status is not None, "no answer, and yet it serves"
                for line in filter(None, (waiting.warning, *notes_of_copy(status))):
                    tell(line)
                self.announce(status)
                return status
            time.sleep(0.05)

    def _prefix_warnings(self, status: ClusterStatus) -> list[str]:
        if (history := status.history) is None or not (history.redact or history.retention_prefixes):
            return []
        with ray_connection.calls(self._session):
            return unmatched_prefixes.warnings_of(history.redact, [*dict(history.retention_prefixes)], status)

    def announce(self, status: ClusterStatus) -> None:
        """Record the endpoints for this user's `etcray` commands, if this program launched the cluster."""
        if self._launched and self._is_launcher and self._launched.record.endpoints != status.endpoints:
            record = msgspec.structs.replace(
                self._launched.record, endpoints=status.endpoints, cluster_id=status.cluster_id
            )
            self._launched.record = record
            run_file.write(record)

    def configure(self, *, timeout: Seconds = CONFIGURE_SECONDS, **options: Any) -> list[str]:
        """Change quotas, compaction, retention or backups without a restart, and store the change. Options
        are as for `launch`: `configure(quota_backend_bytes="8G")`. Returns a line for each changed setting.

        Raises OptionsError for an invalid value, or an option that needs a restart."""
        with naming_parameters():
            return self.configure_with(options_from(options), timeout=timeout)

    def configure_with(self, options: LaunchOptions, *, timeout: Seconds = CONFIGURE_SECONDS) -> list[str]:
        """As `configure`, with the options as one object."""
        status = self.status()  # raises for a release that is too old
        with ray_connection.calls(self._session):
            if options.backups.directory not in (None, "", OFF):
                ray_client.check_absolute(options.backups.directory or "")
            return reconfigure(self._supervisor, status, options, to_seconds(timeout))

    def restart(
        self, *, timeout: Seconds = CHANGE_SECONDS, tell: Teller = silent, hold_cluster_version: bool = False
    ) -> None:
        """Do a rolling restart of all processes, for example to upgrade. It begins once all members serve.
        `timeout` applies to that wait, and to each process. A cluster to which etcray was shipped keeps that
        version. An upgrade raises the cluster version, after which you cannot roll back.
        `hold_cluster_version` prevents that.

        Raises ClusterRunningError, and changes nothing, if the cluster's release is too old for a rolling
        upgrade."""
        self.status()  # raises for a release that is too old
        if environments.is_shipped(self._actors_environment()):
            tell(
                "warning: this cluster keeps the etcray that its launch shipped; to upgrade, launch it again"
            )
        with ray_connection.calls(self._session):
            restart(self, to_seconds(timeout), tell, holds=hold_cluster_version)

    # --- end ----------------------------------------------------------------------------------

    def stop(self, *, accept_data_loss: bool = False) -> None:
        """Stop every member cleanly and end all actors, even if another program launched them. The data is
        kept. If this program started Ray for the cluster, Ray is stopped too. Idempotent.

        An autoscaler removes the idle nodes of a stopped cluster, with their disks. So on such nodes this
        raises NotBackedUpError, unless the scheduled backups have every write, or with `accept_data_loss`."""
        if not accept_data_loss and (loss := self._loss_by_stop()):
            raise NotBackedUpError(f"{loss}. To stop it anyway, call stop(accept_data_loss=True)")
        self._stop()

    def _loss_by_stop(self) -> str:
        """Empty if the supervisor does not answer, because such a cluster has to be stoppable."""
        with self._ending:
            if not self._is_held or self._session.is_own:
                return ""
            with suppress(ClusterNotFoundError, ClusterRunningError, NodeError, RayError):
                self._asked = None
                if (status := self.look(STATUS_SECONDS)) is not None:
                    with ray_connection.calls(self._session):
                        return loss_by_stop(status)
            return ""

    def _stop(self) -> None:
        with self._ending:
            if not self._is_held:
                return
            self._connected()
            self._is_held = False
            atexit.unregister(self.stop)
            record = run_file.read(self.name) if self._launched is None else None
            try:
                if not ray_connection.is_lost(self._session):
                    self._follow_successor()
                ray_runtime.stop_cluster(
                    self._supervisor,
                    lambda: ray_connection.is_lost(self._session),
                    wait_for_continuous_backups,
                )
            finally:
                if self._launched is not None:
                    self._launched.release()
                else:
                    ray_connection.leave(self._session)
            if record is not None and record.is_command and record.ray_address == self._session.address:
                _wait_for_up_command(record)

    def close(self) -> None:
        """Disconnect and leave the cluster running. Idempotent. A cluster in a Ray instance that this program
        started is stopped."""
        with self._ending:
            if self._connection is None:
                self._is_held = False
            elif self._session.is_own:
                self.stop()
            elif self._is_held:
                self._is_held = False
                if self._launched is not None:
                    self._launched.lock.release()
                ray_connection.leave(self._session)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not self._is_launcher:
            self.close()
            return
        try:
            self.stop()
        except NotBackedUpError as refusal:
            self.close()
            _warn(f"warning: the cluster keeps running: {refusal}")

    def __repr__(self) -> str:
        return f"Cluster({self.name!r})"
