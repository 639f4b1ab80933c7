"""Keeps actors alive: creates, opens, connects and polls them, and cleans up after them. `supervision`
decides when, and `locating` where.

One thread does all of it. It never waits for a call: each `CallResult` comes through a queue. Results
from an actor that has been replaced since are dropped by their generation.

When a member dies:
1. Its pidfd becomes readable and wakes the loop. (On another node, a status call fails.) The other members
   and the gateways are told, so that they need not wait for a timeout if it was the leader.
2. The actor is killed in Ray too, which frees its name and makes calls to it fail at once.
3. A new actor of that name is created on the node that has the directory, and told to open.
4. When it has opened, it is told where all members are, and all others where it is.
If the old process is not quite gone, the directory's lock refuses the new one, which is then tried again.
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
"""Between two status calls to one actor."""

STATUS_REPEAT_SECONDS: Final = 2.0
STATUS_CALLS_MAX: Final = 8
"""An unanswered status call is repeated after so long, until so many are under way. Only sending reveals a
connection that was dropped silently."""

LOOP_INTERVAL_SECONDS: Final = 0.25
"""The loop comes round this often, even if nothing wakes it."""

NAME_PAUSE_SECONDS: Final = 0.05
SEARCH_PAUSE_SECONDS: Final = 0.1
NODE_PAUSE_SECONDS: Final = 1.0
"""Before trying again to create an actor whose name is not free yet, whose directory is being looked for, or
whose node is away."""

HISTORY_DELAY_SECONDS: Final = 20.0
"""For so long after its own start the supervisor lets members and gateways come up before the history, whose
processes would take the processor from them."""

STOP_CALL_SECONDS: Final = 15.0
"""A member that has not stopped by then is killed: its log has everything that it acknowledged."""

Classes = dict[type[ActorRecord], ActorFactory]


@dataclass(frozen=True, slots=True)
class CallResult:
    """How a call to an actor ended."""

    name: str
    generation: int
    call: str
    answer: Any
    error: BaseException | None


def _sockets_of(record: ActorRecord) -> object:
    return record.status.stream if isinstance(record, MemberRecord) and record.status else None


class Lifecycle:
    """Not thread-safe, but for `wake`."""

    def __init__(
        self,
        record: Iterable[ActorRecord],
        classes: Classes,
        cluster: Callable[[], ClusterSpec],
        on_result: Callable[[CallResult], None],
        note: Note = nothing,
    ) -> None:
        """`cluster` gives the spec as it is now. `on_result` hears of the calls made with `call` by others,
        and of "open", after the lifecycle itself."""
        self.records: dict[str, ActorRecord] = {one.name: one for one in record}
        self.clock = TickClock(time.monotonic, 2 * LOOP_INTERVAL_SECONDS)
        """For all of the supervisor's timeout: see `tick_clock`."""
        self.supervision = Supervision(self.records, self.clock())
        self._history_at = self.clock() + HISTORY_DELAY_SECONDS
        self.node: Final = ray_runtime.own_node()
        self.node_name = ""
        """As people know it."""
        self._classes = classes
        self._cluster = cluster
        self._on_result = on_result
        self._note = note
        self._processes = ProcessWatch()
        self._results: queue.SimpleQueue[CallResult] = queue.SimpleQueue()
        self._introduction = 0
        """Raised whenever there is somebody else to know of; whoever was introduced at a lower number has yet
        to be told."""

    # --- what there is ------------------------------------------------------------------------

    def find_living(self) -> None:
        """Take over what a supervisor before this one created. `open` tells whether it is of use:
        it returns at once where it was called before."""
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
        """One more; it is created at the next turn."""
        self.records[record.name] = record
        self.supervision.adopt(record.name, self.clock())
        self._take_over(record)

    def dismiss(self, name: str, seconds: float = 2.0) -> None:
        """Let it close its files, for a moment, and end it; it is not record any more."""
        record = self.records.pop(name)
        self.supervision.dismiss(name)
        self._processes.forget(name)
        self.stop([record], seconds)

    def stop(self, group: list[ActorRecord], seconds: float = STOP_CALL_SECONDS) -> None:
        """Stop them cleanly, together, and end their processes."""
        living = [record for record in group if record.handle is not None]
        ray_runtime.wait_for([record.handle.stop.remote() for record in living], seconds)
        for record in living:
            ray_runtime.end_actor(record.handle)
        wait_until_gone([w.process_id for w in living if w.process_id and w.is_placed_on(self.node)], 5.0)
        for record in living:
            record.handle = None

    def serving(self) -> list[ActorRecord]:
        """Those that have opened and are not known to be dead."""
        states = self.supervision.states
        return [one for name, one in self.records.items() if states[name].phase is Phase.SERVING]

    def is_serving(self, record: ActorRecord) -> bool:
        return self.supervision.states[record.name].phase is Phase.SERVING

    def gateways(self) -> list[GatewaySpec]:
        """Where clients are sent: not to one that could never open, if there is another. Somebody else may
        have its port."""
        gateways = [one for one in self.records.values() if isinstance(one, GatewayRecord)]
        able = [one for one in gateways if one.has_opened or not self.supervision.states[one.name].problem]
        return [one.spec for one in able or gateways]

    # --- the loop -----------------------------------------------------------------------------

    def turn(self) -> None:
        """Do what is due, without waiting for anything."""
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
        """Until there is something to do; then handle the results."""
        next_due = self.supervision.next_due()
        pause = LOOP_INTERVAL_SECONDS
        if next_due is not None:
            pause = min(pause, next_due - self.clock())
        for name in self._processes.wait(pause):
            self._on_death(self.records[name], f"process {self.records[name].process_id} ended")
        while not self._results.empty():
            self._handle_result(self._results.get())

    def wake(self) -> None:
        """End a `wait` early. From any thread."""
        self._processes.wake()

    def _are_others_starting(self, now: float) -> bool:
        """For the first time, and nothing speaks against it."""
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
            # 1. An actor died; 2. it was killed in Ray's books, too; 3. but its name is free only
            # when Ray's control service has dealt with that, which may be a moment later.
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
        """Raises ValueError if Ray still has an actor of that name, LookupError if the node where it
        belongs is away, QuarantinedError if its directory is gone."""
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
        """The id of the Ray node where the actor has to live. Raises LookupError."""
        if record.pin is None:
            return self.node
        nodes = ray_runtime.living_nodes()
        return locate(record, self.records.values(), self._cluster(), nodes, self.node, self.clock())

    def _begin(self, record: ActorRecord) -> None:
        """An actor exists: know it, learn where it runs, and have it open."""
        record.forget_process()
        record.ray_node = ""
        self.supervision.created(record.name, self.clock())
        self._open(record)

    def _open(self, record: ActorRecord) -> None:
        """Asked again while it opens, it answers once it has."""
        record.open_again_at = inf
        if not record.process_id:
            self.call(record, "locate", record.handle.__ray_call__, ray_runtime.locator())
        self.call(record, "open", record.handle.open)

    def introduce_soon(self) -> None:
        """There is another member, or one less."""
        self._introduction += 1

    def _introduce(self, now: float) -> None:
        """Tell everybody who serves where all members are, and of the history, after each change, and one
        introduction at a time.

        A member that opens later makes this due when it does, so it is not left out."""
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
            # Without sockets nobody sees the end of a member on another node, except by a call in flight.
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
        """It has opened, perhaps on another machine than before."""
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
            self.introduce_soon()  # it listens for other hosts now, too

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
            # Unavailable: it may be back in a moment, and may be opening all the time.
            self.supervision.failed(result.name, result.call, problem)
            record.open_again_at = self.clock() + LOOP_INTERVAL_SECONDS
        else:
            said = problem if failure is Failure.UNAVAILABLE else f"{result.call}: {problem}"
            self.supervision.failed(result.name, result.call, said)
            if result.call == "introduce":
                record.introduced = 0
                record.introduce_after = self.clock() + LOOP_INTERVAL_SECONDS

    def _refused(self, record: ActorRecord, error: BaseException) -> None:
        """It cannot open. A damaged or lost disk is for the membership to deal with; a bad copy on another
        machine says nothing about the original, which is looked for further."""
        problem, now = f"{type(error).__name__}: {error}", self.clock()
        is_copy = not record.is_at_home
        if isinstance(record, MemberRecord) and isinstance(error, StorageCorruptError) and not is_copy:
            record.is_quarantined = True
        if isinstance(record, GatewayRecord):
            self.introduce_soon()  # the others do not tell clients of it any more
        if problem != self.supervision.states[record.name].problem:  # it is tried again and again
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
            # First of all: if it led, the others elect the next leader, and the gateways look for it,
            # while its own calls have not even failed yet.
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
