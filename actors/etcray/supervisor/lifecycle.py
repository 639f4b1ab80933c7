"""Keeps actors alive: creates, opens, connects and polls them, and cleans up after them. `supervision`
decides when, and `placement.locating` where.

Everything runs on one thread, which never waits for a call: results come back as `CallResult` through a
queue. A result from an earlier generation of an actor is dropped.

When a member dies:
1. Its pidfd becomes readable and wakes the loop. (On another node, a status call fails.) The other members
   and the gateways are notified, so that they need not wait for a timeout if it was the leader.
2. The actor is killed in Ray too, which frees its name and makes calls to it fail at once.
3. A new actor of that name is created on the node that has the directory, and `open` is called.
4. Once it has opened, it gets the addresses of all members, and all other actors get its address.
If the old process has not exited yet, the new one fails on the directory's lock, and is retried.
"""

from __future__ import annotations

import queue
import time
import traceback
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from etcray.protocol.spec import ClusterSpec, GatewaySpec, Transport
from etcray.protocol.tuning import Durability
from etcray.runtime import ray_runtime
from etcray.runtime.ray_runtime import Failure, failure_of, problem_of
from etcray.supervisor.gateways.gateway_plan import urls_in_member_order
from etcray.supervisor.minimum_state import raised
from etcray.supervisor.placement.locating import SearchingError, locate
from etcray.supervisor.placement.matching import pin_of
from etcray.supervisor.records import (
    ActorFactory,
    ActorRecord,
    GatewayRecord,
    HistoryRecord,
    Known,
    MemberRecord,
    member_id_of,
    members_of,
)
from etcray.supervisor.supervision import REFUSED_PAUSE_SECONDS, ActorState, Phase, Supervision
from etcray.support.event_log import Note, nothing, output_of
from etcray.support.processes import ProcessWatch, wait_until_gone
from etcray.support.tick_clock import TickClock
from etcray_storage.errors import (
    DataDirectoryInUseError,
    OperatingError,
    StorageBusyError,
    StorageCorruptError,
)
from etcray_storage.types import NOBODY

STATUS_INTERVAL_SECONDS: Final = 0.5
"""The time between two status calls to one actor."""

STATUS_REPEAT_SECONDS: Final = 2.0
STATUS_CALLS_MAX: Final = 8
"""An unanswered status call is repeated at this interval, up to this many calls in flight. Only sending
reveals a connection that was dropped silently."""

LOOP_INTERVAL_SECONDS: Final = 0.25
"""The loop runs at least this often, even if nothing wakes it."""

NAME_PAUSE_SECONDS: Final = 0.05
SEARCH_PAUSE_SECONDS: Final = 0.1
NODE_PAUSE_SECONDS: Final = 1.0
"""The pauses before the next attempt to create an actor whose name is not free yet, whose directory is being
searched for, or whose node is missing."""

HISTORY_DELAY_SECONDS: Final = 20.0
"""After the supervisor starts, the history waits up to this long for members and gateways to open, because
its processes would compete with them for CPU."""

STOP_CALL_SECONDS: Final = 15.0
"""A member that takes longer to stop is killed. That is safe: its log has everything that it acknowledged."""

Classes = dict[type[ActorRecord], ActorFactory]


@dataclass(frozen=True, slots=True)
class CallResult:
    """The result of a call to an actor: its answer or its error."""

    name: str
    generation: int
    call: str
    answer: Any
    error: BaseException | None


def _sockets_of(record: ActorRecord) -> object:
    return record.status.stream if isinstance(record, MemberRecord) and record.status else None


class Lifecycle:
    """Runs the life cycle of all supervised actors. Only `wake` is thread-safe."""

    def __init__(
        self,
        record: Iterable[ActorRecord],
        classes: Classes,
        cluster: Callable[[], ClusterSpec],
        on_result: Callable[[CallResult], None],
        note: Note = nothing,
    ) -> None:
        """`cluster` returns the current spec. `on_result` receives each call's result after the lifecycle has
        handled it, including those of "open" and of the controllers' calls."""
        self.records: dict[str, ActorRecord] = {one.name: one for one in record}
        self.clock = TickClock(time.monotonic, 2 * LOOP_INTERVAL_SECONDS)
        """The clock for all of the supervisor's timeouts. It skips process pauses: see `tick_clock`."""
        self.supervision = Supervision(self.records, self.clock())
        self._history_at = self.clock() + HISTORY_DELAY_SECONDS
        self.node: Final = ray_runtime.own_node()
        self.node_name = ""
        """The name or address of the supervisor's node, for display."""
        self._classes = classes
        self._cluster = cluster
        self._on_result = on_result
        self._note = note
        self._processes = ProcessWatch()
        self._results: queue.SimpleQueue[CallResult] = queue.SimpleQueue()
        self._introduction = 0
        """Incremented whenever the addresses that actors need have changed. An actor whose last introduction
        has a lower number gets another."""

    # --- the actors ---------------------------------------------------------------------------

    def find_living(self) -> None:
        """Take over the actors that an earlier supervisor created. Each is checked by a call to `open`, which
        returns at once if the actor is already open."""
        own = (node for node in ray_runtime.living_nodes() if node["NodeID"] == self.node)
        self.node_name = next((pin_of(node).name for node in own), "")
        for record in self.records.values():
            self._take_over(record)

    def _take_over(self, record: ActorRecord) -> None:
        handle = ray_runtime.find_actor(record.ray_name)
        if handle is not None:
            record.handle = handle
            self._begin(record)

    def adopt(self, record: ActorRecord) -> None:
        """Supervise one more actor. Unless it exists already, it is created in the next turn."""
        self.records[record.name] = record
        self.supervision.adopt(record.name, self.clock())
        self._take_over(record)

    def dismiss(self, name: str, seconds: float = 2.0) -> None:
        """Stop supervising an actor, and kill it after up to `seconds` for closing its files."""
        record = self.records.pop(name)
        self.supervision.dismiss(name)
        self._processes.forget(name)
        self.stop([record], seconds)

    def stop(self, group: list[ActorRecord], seconds: float = STOP_CALL_SECONDS) -> None:
        """Stop these actors cleanly and in parallel, then end their processes."""
        living = [record for record in group if record.handle is not None]
        ray_runtime.wait_for([record.handle.stop.remote() for record in living], seconds)
        for record in living:
            ray_runtime.end_actor(record.handle)
        wait_until_gone([w.process_id for w in living if w.process_id and w.is_placed_on(self.node)], 5.0)
        for record in living:
            record.handle = None

    def serving(self) -> list[ActorRecord]:
        """The actors that have opened and are not known to be dead."""
        states = self.supervision.states
        return [one for name, one in self.records.items() if states[name].phase is Phase.SERVING]

    def is_serving(self, record: ActorRecord) -> bool:
        return self.supervision.states[record.name].phase is Phase.SERVING

    def gateways(self) -> list[GatewaySpec]:
        """The gateways to advertise to clients. A gateway that has failed and never opened is left out,
        because another program may have its port. If that would leave none, all are returned."""
        gateways = [one for one in self.records.values() if isinstance(one, GatewayRecord)]
        able = [one for one in gateways if one.has_opened or not self.supervision.states[one.name].problem]
        return [one.spec for one in able or gateways]

    # --- the loop -----------------------------------------------------------------------------

    def turn(self) -> None:
        """Create, introduce and poll the actors that are due. Never blocks."""
        now = self.clock()
        for state in self.supervision.due(now):
            if isinstance(self.records[state.name], HistoryRecord) and self._are_others_starting(now):
                self.supervision.postponed(state.name, "", now + LOOP_INTERVAL_SECONDS)
            else:
                self._create(state)
        self._introduce(now)
        for name, record in self.records.items():
            if record.open_again_at <= now:
                self._open(record)
            self._ask(name, record, now)

    def wait(self) -> None:
        """Block until there is work, then handle process exits and call results."""
        next_due = self.supervision.next_due()
        pause = LOOP_INTERVAL_SECONDS
        if next_due is not None:
            pause = min(pause, next_due - self.clock())
        for name in self._processes.wait(pause):
            self._on_death(self.records[name], f"process {self.records[name].process_id} ended")
        while not self._results.empty():
            self._handle_result(self._results.get())

    def wake(self) -> None:
        """End a `wait` early. May be called from any thread."""
        self._processes.wake()

    def _are_others_starting(self, now: float) -> bool:
        """Whether a member or gateway is still in its first start, without an error, and the history's start
        delay has not run out."""
        return now < self._history_at and any(
            state.phase in (Phase.WAITING, Phase.OPENING) and state.generation < 2 and not state.problem
            for name, state in self.supervision.states.items()
            if not isinstance(self.records[name], HistoryRecord)
        )

    def _create(self, state: ActorState) -> None:
        record = self.records[state.name]
        now = self.clock()
        try:
            record.handle = self._new_actor(record)
        except ValueError as error:
            # Ray frees a killed actor's name only when the GCS has processed the kill, which may be a moment
            # later.
            self.supervision.postponed(state.name, str(error), now + NAME_PAUSE_SECONDS)
            return
        except SearchingError:
            self.supervision.postponed(state.name, state.problem, now + SEARCH_PAUSE_SECONDS)
            return
        except LookupError as error:
            self.supervision.postponed(state.name, str(error), now + NODE_PAUSE_SECONDS)
            return
        except OperatingError as error:
            self._refused(record, error)
            return
        except Exception as error:
            self._note("internal_error", who=record.name, reason=traceback.format_exc())
            self.supervision.refused(state.name, f"{type(error).__name__}: {error}", now)
            return
        self._begin(record)

    def _new_actor(self, record: ActorRecord) -> Any:
        """Raises ValueError if Ray still has an actor of that name, LookupError if the actor's node is
        missing, and QuarantinedError if its directory is gone."""
        cluster = self._cluster()
        node = self._place(record)
        if node == self.node:
            record.check(cluster)
        return ray_runtime.create_actor(
            self._classes[type(record)](),
            record.arguments(cluster),
            name=record.ray_name,
            node=node,
            options=record.options,
        )

    def _place(self, record: ActorRecord) -> str:
        """The ID of the Ray node on which the actor must run. Raises LookupError."""
        if record.pin is None:
            return self.node
        nodes = ray_runtime.living_nodes()
        return locate(record, self.records.values(), self._cluster(), nodes, self.node, self.clock())

    def _begin(self, record: ActorRecord) -> None:
        """Start a new generation for an actor that was created or taken over, and open it."""
        record.forget_process()
        record.ray_node = ""
        self.supervision.created(record.name, self.clock())
        self._open(record)

    def _open(self, record: ActorRecord) -> None:
        """Ask the actor where it runs, and call `open`. A repeated `open` returns when the first has
        finished."""
        record.open_again_at = inf
        if not record.process_id:
            self.call(record, "locate", record.handle.__ray_call__, ray_runtime.locator())
        self.call(record, "open", record.handle.open)

    def introduce_soon(self) -> None:
        """Schedule new introductions, because an actor or an address has changed."""
        self._introduction += 1

    def _introduce(self, now: float) -> None:
        """After each change, send every serving actor the addresses of the members and the history. An actor
        has at most one introduction in flight.

        A member that opens later triggers another round, so it is not left out.
        """
        serving = self.serving()
        untold = [
            record
            for record in serving
            if record.introduced < self._introduction
            and not record.introductions_awaited
            and record.introduce_after <= now
        ]
        if not untold:
            return
        addresses = {int(m.spec.id): m.address(self._cluster().transport) for m in members_of(self.records)}
        members = {member: address for member, address in addresses.items() if address is not None}
        history = next(
            (w.handle for w in serving if isinstance(w, HistoryRecord) and w.role == "active"), None
        )
        pinned = [member for member in members_of(self.records) if member.pin is not None]
        incarnations = {int(member.spec.id): member.minimum.incarnation for member in pinned}
        urls = urls_in_member_order(self.gateways(), {member.name: member.pin for member in pinned})
        known = Known(members, history, urls, incarnations)
        for record in untold:
            record.introduced = self._introduction
            introductions = record.introductions(known)
            record.introductions_awaited = len(introductions)
            for method, told in introductions:
                self.call(record, "introduce", method, told)

    def _ask(self, name: str, record: ActorRecord, now: float) -> None:
        interval = STATUS_REPEAT_SECONDS if record.status_calls else STATUS_INTERVAL_SECONDS
        is_time = now - record.asked_at >= interval
        phase = self.supervision.states[name].phase
        answers = phase is Phase.SERVING or (phase is Phase.OPENING and record.reports_progress)
        if answers and is_time and record.status_calls < STATUS_CALLS_MAX:
            record.asked_at = now
            record.status_calls += 1
            # With the transport `ray`, only a call in flight reveals a remote member's death.
            is_remote_member = member_id_of(record) != NOBODY and not record.is_placed_on(self.node)
            waits = is_remote_member and phase is Phase.SERVING and self._cluster().transport is Transport.RAY
            self.call(record, "status", record.handle.status, *([STATUS_INTERVAL_SECONDS] if waits else []))

    def call(self, record: ActorRecord, call: str, method: Any, *arguments: Any) -> None:
        """Call an actor; the outcome comes back as a `CallResult`."""
        name = record.name
        generation = self.supervision.states[name].generation

        def on_end(future: Any) -> None:
            error = future.exception()
            answer = None if error is not None else future.result()
            self._results.put(CallResult(name, generation, call, answer, error))
            self._processes.wake()

        method.remote(*arguments).future().add_done_callback(on_end)

    # --- results --------------------------------------------------------------------------------

    def _handle_result(self, result: CallResult) -> None:
        if not self.supervision.is_current(result.name, result.generation):
            return
        record = self.records[result.name]
        if result.call == "status":
            record.status_calls -= 1
        elif result.call == "introduce":
            record.introductions_awaited -= 1
        if result.error is None:
            self.supervision.succeeded(result.name, result.call)
        if result.error is not None:
            self._on_error(result, record, result.error)
        elif result.call == "locate":
            record.process_id, record.ray_node, record.version = result.answer
            record.placed_on = record.ray_node
            is_here = record.is_placed_on(self.node)
            if is_here and not self._processes.watch(result.name, record.process_id):
                self._on_death(record, f"process {record.process_id} ended")
        elif result.call == "open":
            record.opened(result.answer)
            self._settle(record)
            self.supervision.opened(result.name, self.clock())
            self.introduce_soon()
        else:
            if result.call == "status":
                self._answered(record, result.answer)
            self.supervision.answered(result.name, self.clock())
        self._on_result(result)

    def _settle(self, record: ActorRecord) -> None:
        """Record the machine on which the actor has opened, which may be a new one."""
        if record.home is not None and record.pin is not None and record.pin != record.home:
            self._note("found", who=record.name, node=record.pin.name, before=record.home.name)
        record.has_opened = record.is_at_home = True
        record.home, record.search = record.pin, None
        self._raise_minimums(record)

    def _raise_minimums(self, source: ActorRecord) -> None:
        if isinstance(source, MemberRecord) and source.status is not None and source.pin is not None:
            is_synced = self._cluster().tuning.durability is Durability.SYNCED
            for member in members_of(self.records):
                member.minimum = raised(member.minimum, member.spec.id, source.status, is_synced=is_synced)

    def _answered(self, record: ActorRecord, status: Any) -> None:
        before = _sockets_of(record)
        record.answered(status)
        self._raise_minimums(record)
        if isinstance(record, MemberRecord):
            record.note_leadership(self.clock())
        if _sockets_of(record) != before:
            self.introduce_soon()  # it now also listens for other hosts

    def _on_error(self, result: CallResult, record: ActorRecord, error: BaseException) -> None:
        problem = problem_of(error)
        failure = failure_of(error)
        if failure is Failure.DEAD:
            self._on_death(record, problem)
        elif failure is Failure.RAISED and result.call == "open":
            cause = getattr(error, "cause", error)
            passes = isinstance(error, DataDirectoryInUseError | StorageBusyError)
            if isinstance(error, OperatingError) and not passes:
                self._refused(record, cause)
            else:
                problem = f"{type(cause).__name__}: {cause}"
                self._note("died", who=record.name, reason=problem)
                self.supervision.died(result.name, problem, self.clock())
            self._clean_up(record)
        elif result.call == "open":
            # The actor is unavailable, perhaps only briefly, and may still be opening.
            self.supervision.failed(result.name, result.call, problem)
            record.open_again_at = self.clock() + LOOP_INTERVAL_SECONDS
        else:
            said = problem if failure is Failure.UNAVAILABLE else f"{result.call}: {problem}"
            self.supervision.failed(result.name, result.call, said)
            if result.call == "introduce":
                record.introduced = 0
                record.introduce_after = self.clock() + LOOP_INTERVAL_SECONDS

    def _refused(self, record: ActorRecord, error: BaseException) -> None:
        """Handle an actor that cannot open. A member with a damaged or lost disk is quarantined, for the
        membership controller to replace. A bad copy on another machine says nothing about the original, so
        the search continues."""
        problem, now = f"{type(error).__name__}: {error}", self.clock()
        is_copy = not record.is_at_home
        if isinstance(record, MemberRecord) and isinstance(error, StorageCorruptError) and not is_copy:
            record.is_quarantined = True
        if isinstance(record, GatewayRecord):
            self.introduce_soon()  # so that the other gateways stop advertising it
        if problem != self.supervision.states[record.name].problem:  # log it once, not on every retry
            self._note("cannot_open", who=record.name, reason=problem)
        self.supervision.refused(record.name, problem, now)
        if record.search is not None:
            record.search.refuse(record.placed_on, str(error), now + REFUSED_PAUSE_SECONDS)
        record.ray_node = record.placed_on
        record.placed_on, record.pin, record.is_at_home = "", record.home, True
        if is_copy:
            self.supervision.postponed(record.name, problem, now)

    def _on_death(self, record: ActorRecord, problem: str) -> None:
        self.supervision.died(record.name, problem, self.clock())
        member = member_id_of(record)
        if member != NOBODY:
            # Notify the others first: if it was the leader, members can elect a new one and gateways can look
            # for it before their calls to it have failed.
            for other in self.serving():
                self.call(other, "tell", other.handle.member_died, member)
        if record.is_let_go:
            self.introduce_soon()
        output = output_of(record.process_id) if record.is_placed_on(self.node) else ""
        self._note("died", who=record.name, reason=problem, output=output, process=record.process_id)
        self._clean_up(record)

    def _clean_up(self, record: ActorRecord) -> None:
        self._processes.forget(record.name)
        ray_runtime.end_actor(record.handle)
        record.forget_process()
