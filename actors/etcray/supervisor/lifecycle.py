"""Creates, opens, polls and restarts the actors, and keeps their records. `supervision` decides when an
actor is created, `placement.locating` where, and `polling` when it is polled.

Calls do not block the control loop: their results are queued, and handled by `wait`. Results from an earlier
generation of an actor are dropped.

When a member dies:
1. Its pidfd becomes readable and wakes the loop. (On another node, a status call fails.) The other members
   and the gateways are notified, so that they need not wait for a timeout if it was the leader.
2. The actor is killed in Ray too, which frees its name and makes calls to it fail at once.
3. A new actor of that name is created on the node that has the directory, and told to open.
4. When it has opened, `push` sends the members' addresses to all actors.
If the old process has not ended yet, the directory's lock refuses the new one, which is then tried again.
"""

from __future__ import annotations

import queue
import traceback
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import Future
from functools import partial
from math import inf
from typing import Any, Final, TypeVar

from etcray.protocol.logged_settings import decode_fixed, fixed_in
from etcray.protocol.spec import ClusterSpec, GatewaySpec, NodePin, Transport, member_actor_name
from etcray.protocol.tuning import Durability
from etcray.runtime.ray_runtime import Failure, failure_of, problem_of, unavailable
from etcray.supervisor import calls
from etcray.supervisor.calls import CallError, Location, Method
from etcray.supervisor.hanging import KILL_SECONDS
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.minimum_state import is_heard, raised
from etcray.supervisor.pacing import Pace
from etcray.supervisor.placement.locating import SearchingError, locate
from etcray.supervisor.placement.matching import pin_of
from etcray.supervisor.placement.presence import Presence
from etcray.supervisor.polling import STATUS_INTERVAL_SECONDS, Polls
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord, members_of
from etcray.supervisor.runtime import Runtime
from etcray.supervisor.stranding import Stranding, leaders_among
from etcray.supervisor.supervision import REFUSED_PAUSE_SECONDS, Phase
from etcray.support.event_log import Note, nothing
from etcray_storage.errors import (
    DataDirectoryInUseError,
    OperatingError,
    StorageBusyError,
    StorageCorruptError,
)

LOOP_INTERVAL_SECONDS: Final = 0.25
"""The longest sleep of the control loop. In an idle cluster it is STATUS_INTERVAL_SECONDS."""

NAME_PAUSE_SECONDS: Final = 0.05
SEARCH_PAUSE_SECONDS: Final = 0.1
NODE_PAUSE_SECONDS: Final = 1.0
"""The pauses before another attempt to create an actor whose name is taken, whose directory is being searched
for, or whose node is away."""

HISTORY_DELAY_SECONDS: Final = 20.0
"""The history's start waits at most this long for the members and gateways, with which it would compete for
CPU."""

STOP_CALL_SECONDS: Final = 15.0
"""A member that takes longer to stop is killed. That is safe: its log has everything that it acknowledged."""
RESTART_SECONDS: Final = 2.0
ROLLING_RESTART: Final = "a rolling restart"
_SILENT_NODE: Final = "its Ray node does not answer"

T = TypeVar("T")


def _sockets_of(record: ActorRecord) -> object:
    return record.status.stream if isinstance(record, MemberRecord) and record.status else None


class Lifecycle:
    """Used only by the control loop."""

    def __init__(
        self,
        runtime: Runtime,
        records: Iterable[ActorRecord],
        cluster: Callable[[], ClusterSpec],
        on_opened: Callable[[], None] = lambda: None,
        note: Note = nothing,
    ) -> None:
        """`cluster` returns the current spec. `on_opened` is called whenever a member has opened."""
        self.records: dict[str, ActorRecord] = {one.name: one for one in records}
        self.clock: Final = runtime.now
        self.node: Final = runtime.own_node
        self.node_name = ""
        self.addresses_version = 0
        """Incremented when a member has a new address, or was dismissed."""
        self.presence: Final = Presence(runtime)
        self._stranding = Stranding(runtime, self.presence)
        self._released: dict[str, ActorRecord] = {}
        """The stranded actors that are no longer supervised, by Ray name."""
        self._runtime = runtime
        self._cluster = cluster
        self._on_opened = on_opened
        self._note = note
        self._history_at = self.clock() + HISTORY_DELAY_SECONDS
        self._gateway_starts, self._polls = Pace(), Polls()
        self._live_nodes: list[dict[str, Any]] | None = None
        """Fetched at most once in a turn."""
        self._pins_at_take_over: dict[str, NodePin] = {}
        """The pins by Ray node ID. Every actor that is taken over runs on one of these nodes."""
        self._strays: dict[str, Any] = {}
        """The handles of members that ran at the take-over, but were not in the spec, by Ray name."""
        self._results: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        """Handlers of finished calls. Every kind of call limits how many of it are in flight."""
        for record in self.records.values():
            record.state.since = self.clock()

    def serving(self) -> list[ActorRecord]:
        return [one for one in self.records.values() if one.is_serving]

    def has_unconfirmed_members(self) -> bool:
        """Whether a member may be serving at an address that this supervisor does not know yet."""
        return bool(self._strays) or any(one.is_unconfirmed for one in members_of(self.records))

    def gateways(self) -> list[GatewaySpec]:
        """The gateways to advertise. One that never opened is left out if there are others, because another
        program may have its port."""
        gateways = [one for one in self.records.values() if isinstance(one, GatewayRecord)]
        able = [one for one in gateways if one.has_opened or not one.state.problem]
        return [one.spec for one in able or gateways]

    # --- requests of the controllers ----------------------------------------------------------

    def take_over(self) -> None:
        """Adopt the actors that an earlier supervisor created. `open` returns at once in an open actor."""
        self._pins_at_take_over = {node["NodeID"]: pin_of(node) for node in self._runtime.live_nodes()}
        self.node_name = own.name if (own := self._pins_at_take_over.get(self.node)) else ""
        for record in self.records.values():
            self._take_over(record)
        running = self._runtime.actor_names(member_actor_name(self._cluster().name, ""))
        known = {record.ray_name for record in self.records.values()}
        self._strays = {name: self._runtime.find_actor(name) for name in running if name not in known}

    def end_strays(self) -> None:
        """Call this once all listed members are supervised. Any others were removed by an earlier supervisor,
        which was lost before it had stopped them."""
        while self._strays:
            if (handle := self._strays.popitem()[1]) is not None:
                self._runtime.kill_actor(handle)

    def _take_over(self, record: ActorRecord) -> None:
        self._strays.pop(record.ray_name, None)
        self._released.pop(record.ray_name, None)
        handle = self._runtime.find_actor(record.ray_name)
        if handle is not None:
            record.handle = handle
            self._begin(record)

    def adopt(self, record: ActorRecord, node: str = "", live_nodes: Iterable[dict[str, Any]] = ()) -> None:
        """Supervise one more actor. It is created in the next turn, on `node` if that is given."""
        if node and record.pin is not None:
            record.move_to(node, record.pin, (str(one["NodeID"]) for one in live_nodes))
        self.records[record.name] = record
        record.state.since = self.clock()
        self._take_over(record)

    def dismiss(self, name: str, seconds: float = 2.0) -> None:
        """Stop an actor, and end its supervision."""
        self._runtime.forget_process(name)
        record = self.records.pop(name)
        self.stop([record], seconds)
        if isinstance(record, MemberRecord):
            self.addresses_version += 1

    def release(self, name: str) -> None:
        """End the supervision of a stranded actor. If its node returns, it is killed unless it is adopted in
        the same turn."""
        record = self.records.pop(name)
        self._released[record.ray_name] = record

    def end_released(self, except_on: Collection[str] = ()) -> None:
        for record in [one for one in self._released.values() if one.placed_on not in except_on]:
            self._runtime.kill_actor(self._released.pop(record.ray_name).handle)

    def set_aside(self, member: MemberRecord, live_nodes: Collection[str]) -> Future[Any] | None:
        """Rename the directory of a dismissed member, if its node is alive."""

        def note_failure(future: Future[Any]) -> None:
            if (error := future.exception()) is not None:
                self._note("trouble", reason=f"files of {member.name} remain: {problem_of(error)}")

        node = self.node if member.pin is None else member.placed_on or member.ray_node
        if node != self.node and node not in live_nodes:
            return None
        renamed = self._runtime.set_aside(node, member.spec)
        renamed.add_done_callback(note_failure)
        return renamed

    def stop(self, group: list[ActorRecord], seconds: float = STOP_CALL_SECONDS) -> None:
        """Give the actors `seconds` to stop cleanly, all at once, and then kill them."""
        runtime, living = self._runtime, [record for record in group if record.handle is not None]
        reachable = [record for record in living if not self.presence.is_cut(record.placed_on)]
        runtime.wait_for([runtime.call(record.handle, calls.STOP) for record in reachable], seconds)
        for record in living:
            runtime.kill_actor(record.handle)
            record.handle = None
        runtime.wait_for_exit([r.process_id for r in living if r.process_id and r.is_placed_on(self.node)])

    def plan_restart(self, name: str) -> None:
        """Take the next end of the actor's process for a step of a rolling restart. Any thread may call
        this."""
        if (record := self.records.get(name)) is not None:
            record.state.plan_restart(self.clock())

    def note_drains(self, live_nodes: Collection[str], draining: Collection[str]) -> None:
        """Mark the members whose nodes are being drained. A member whose node has ended keeps its mark."""
        for member in members_of(self.records):
            if member.placed_on in live_nodes:
                member.is_drained = member.placed_on in draining

    def set_possible_voters(self, names: Collection[str]) -> None:
        """Forbid these members to start empty, whatever the spec says."""
        for member in members_of(self.records):
            member.may_have_voted = member.name in names

    def repeat_search(self, record: ActorRecord, repeats: bool) -> None:
        """Choose whether nodes are asked more than once for the actor's missing directory."""
        if record.search is not None:
            record.search.repeats = repeats

    def refresh(self, record: ActorRecord, then: Callable[[], None]) -> None:
        """Fetch the actor's status out of turn. `then` is called even if that fails."""

        def on_result(result: bytes | CallError) -> None:
            self._store_status(record, result)
            then()

        self.call(record, calls.STATUS, then=on_result)

    def call(
        self,
        record: ActorRecord,
        method: Method[T],
        *arguments: Any,
        then: Callable[[T | CallError], None] = lambda _result: None,
        is_urgent: bool = True,
    ) -> None:
        """Call an actor. `then` gets the result on the control loop, unless the actor was dismissed or was
        found dead before. Unless the call `is_urgent` or fails, its result waits for the next turn."""
        generation = record.state.generation

        def handle(future: Future[Any]) -> None:
            if self.records.get(record.name) is not record or not record.state.is_current(generation):
                return
            if (error := future.exception()) is None:
                record.state.answered(method.name, self.clock())
                then(method.decode(future.result()))
                return
            failed = CallError(failure_of(error), problem_of(error), error)
            if failed.kind is Failure.DEAD:
                self._on_death(record, failed.problem)
            elif failed.kind is Failure.UNAVAILABLE:
                record.state.failed(method.name, _SILENT_NODE if record.is_stranded else failed.problem)
            elif method is not calls.OPEN:
                record.state.failed(method.name, f"{method.name}: {failed.problem}")
            then(failed)

        def on_done(future: Future[Any]) -> None:
            self._results.put(partial(handle, future))
            if is_urgent or future.exception() is not None:
                self._runtime.wake()

        if self.presence.is_cut(record.placed_on):
            held: Future[Any] = Future()
            held.set_exception(unavailable(_SILENT_NODE))
            self._results.put(partial(handle, held))
        else:
            self._runtime.call(record.handle, method, *arguments).add_done_callback(on_done)

    # --- the loop -----------------------------------------------------------------------------

    def follow_nodes(self, listed: Sequence[dict[str, Any]], head_silent_seconds: float) -> None:
        """Find out which of the nodes that Ray lists are there, and give up the actors of those that have
        ended."""
        before = self.presence.silent
        self._stranding.observe(self.records.values(), listed, self._cluster())
        newly_silent = self.presence.silent - before
        for node in listed:
            if node["NodeID"] in newly_silent:
                self._note("trouble", reason=f"the Ray node on {pin_of(node).name} does not answer")
        if head_silent_seconds < SILENT_SECONDS:
            for record, problem in self._stranding.dead(self.records.values(), self._cluster()):
                self._on_death(record, problem)
                if record.pin is not None:
                    # No backoff: until the actor is located, the node that has its disk looks free for a
                    # replacement.
                    record.state.postponed(problem, self.clock())

    def turn(self, *, are_settings_known: bool = True, head_silent_seconds: float = 0.0) -> None:
        """Create, open and poll the actors that are due. Only members open before the settings are known."""
        now, self._live_nodes = self.clock(), None
        self._follow_spec()
        self._restart_sick(now, has_head=head_silent_seconds < SILENT_SECONDS)
        self._restart_hung(now, has_head=head_silent_seconds < SILENT_SECONDS)
        self.end_released(except_on=self.presence.silent)
        self._restart_outdated()
        self._create_due(now)
        self._follow_placement()
        for record in self.records.values():
            if record.locate_again_at <= now:
                self._locate(record)
            has_settings = are_settings_known and record.settings is not None
            if record.open_again_at <= now and (has_settings or isinstance(record, MemberRecord)):
                self._open(record)
        for record in self._polls.due(self.records, now):
            self._poll(record, now)

    def wait(self) -> None:
        """Sleep until there is something to do, and handle the deaths and results that have arrived."""
        now = self.clock()
        pauses = [one.state.due - now for one in self.records.values() if not one.state.is_alive]
        longest = STATUS_INTERVAL_SECONDS if self._polls.is_idle else LOOP_INTERVAL_SECONDS
        for name in self._runtime.wait(min([longest, *pauses])):
            self._on_death(self.records[name], f"process {self.records[name].process_id} ended")
        while not self._results.empty():
            self._results.get()()

    def _follow_spec(self) -> None:
        cluster = self._cluster()
        members = {member.name: member for member in cluster.members}
        for record in self.records.values():
            if isinstance(record, MemberRecord):
                record.spec = members.get(record.name, record.spec)
            elif isinstance(record, HistoryRecord):
                record.spec = cluster.history or record.spec

    def _restart_sick(self, now: float, *, has_head: bool) -> None:
        """See `sickness`. Without Ray's head, a kill would block this loop, and no new actor could start."""
        members, election_seconds = members_of(self.records), self._cluster().timing.election_seconds
        leaders = leaders_among(members, now)
        for member in members:
            if member.is_stranded:
                symptom = ""
            elif member.status is None:
                is_stuck = member.sickness.was_restarted and not member.has_progressed
                symptom = "it does not open" if is_stuck else ""
            elif member.status.stall:
                symptom = f"{member.status.stall} has stalled"
            else:
                is_silent = member.silent_seconds(now) >= SILENT_SECONDS
                is_silent = is_silent and not is_heard(member.spec.id, leaders, election_seconds)
                symptom = "it answers neither the supervisor nor the leader" if is_silent else ""
            member.has_progressed = False
            if member.sickness.observe(now, bool(symptom and leaders and has_head), election_seconds):
                self._on_death(member, f"it was restarted because {symptom}", "hung")

    def _restart_hung(self, now: float, *, has_head: bool) -> None:
        """See `hanging`. Each node has one look at a time."""
        alive = [r for r in self.records.values() if r.state.is_alive and not isinstance(r, MemberRecord)]
        occupied = {one.placed_on for one in alive if one.hanging.is_looking(now)}
        for record in alive:
            hanging, seconds = record.hanging, record.silent_seconds(now)
            if record.is_stranded or not has_head:
                hanging.forget()
            is_due = hanging.is_due(now, seconds, has_opened=record.is_serving)
            if hanging.hangs:
                problem = f"it was restarted because it hung for {seconds:.0f} s"
                hanging.restarted(now)
                self._on_death(record, problem, "hung")
                record.state.postponed(problem, now + KILL_SECONDS)
            elif is_due and has_head and not record.is_stranded and record.placed_on not in occupied:
                occupied.add(record.placed_on)
                self._look_at(record, now)

    def _look_at(self, record: ActorRecord, began_at: float) -> None:
        def handle(future: Future[bool]) -> None:
            is_idle = future.exception() is None and not future.result()
            record.hanging.looked(began_at, self.clock(), is_idle=is_idle)

        record.hanging.looks(began_at)
        look = self._runtime.look_at(record)
        look.add_done_callback(lambda future: self._results.put(partial(handle, future)))

    def _restart_outdated(self) -> None:
        """End the processes that began with other settings than the spec has now."""
        wanted = fixed_in(self._cluster())
        if outdated := [one for one in self.records.values() if one.settings not in (None, wanted)]:
            self.stop(outdated, RESTART_SECONDS)
        for record in outdated:
            self._note("setting", reason=f"restarting {record.name} with the settings of the Raft log")
            self._runtime.forget_process(record.name)
            record.state.died("", self.clock())
            record.forget_process()

    def _follow_placement(self) -> None:
        for member in members_of(self.records):
            if member.warning:
                self._note("trouble", reason=member.warning)
                member.warning = ""
            if member.is_misplaced:
                self._on_death(member, "it was stopped because it has since run on another machine")

    def _create_due(self, now: float) -> None:
        due = [one for one in self.records.values() if not one.state.is_alive and one.state.due <= now]
        gateways = (one for one in due if isinstance(one, GatewayRecord))
        paced = self._gateway_starts.take(gateways, now, lambda one: one.created_at)
        for record in due:
            if (isinstance(record, GatewayRecord) and record not in paced) or (
                isinstance(record, HistoryRecord) and self._are_others_starting(now)
            ):
                record.state.due = now + LOOP_INTERVAL_SECONDS
            else:
                self._create(record)

    def _are_others_starting(self, now: float) -> bool:
        """Whether a member or a gateway is in its first start, without a problem so far."""
        return now < self._history_at and any(
            one.state.phase in (Phase.WAITING, Phase.OPENING)
            and one.state.generation < 2
            and not one.state.problem
            for one in self.records.values()
            if not isinstance(one, HistoryRecord)
        )

    def _create(self, record: ActorRecord) -> None:
        state, now = record.state, self.clock()
        record.created_at = now
        try:
            record.handle = self._new_actor(record)
        except ValueError as error:
            # The name of a killed actor is free only once the GCS has processed its death.
            state.postponed(str(error), now + NAME_PAUSE_SECONDS)
        except SearchingError:
            state.postponed(state.problem, now + SEARCH_PAUSE_SECONDS)
        except LookupError as error:
            state.postponed(str(error), now + NODE_PAUSE_SECONDS)
        except OperatingError as error:
            self._refused(record, error)
        except Exception as error:
            self._note("internal_error", who=record.name, reason=traceback.format_exc())
            state.refused(f"{type(error).__name__}: {error}", now)
        else:
            self._begin(record)
            record.settings = fixed_in(self._cluster())

    def _new_actor(self, record: ActorRecord) -> Any:
        """Raises ValueError if Ray still has an actor of that name, LookupError if there is no node for it
        yet, and QuarantinedError if its directory is gone."""
        runtime, cluster, node = self._runtime, self._cluster(), self.node
        if record.pin is not None:
            if self._live_nodes is None:
                absent = self.presence.absent
                self._live_nodes = [one for one in runtime.live_nodes() if one["NodeID"] not in absent]
            nodes, others = self._live_nodes, self.records.values()
            node = locate(record, others, cluster, nodes, runtime.inspect_directory, self.clock())
        if node == self.node and isinstance(record, MemberRecord) and record.needs_directory(cluster):
            runtime.check_directory(record.spec)
        return runtime.create_actor(record, cluster, node)

    def _begin(self, record: ActorRecord) -> None:
        record.forget_process()
        record.ray_node = ""
        record.state.created(self.clock())
        self._locate(record)
        record.open_again_at = -inf

    def _locate(self, record: ActorRecord) -> None:
        record.locate_again_at = inf
        self.call(record, calls.LOCATE, then=partial(self._on_location, record))

    def _open(self, record: ActorRecord) -> None:
        """Open the actor. This is safe to repeat: an actor that is still opening answers when it has
        finished."""
        record.open_again_at = inf
        self.call(record, calls.OPEN, then=partial(self._on_open, record))

    def _poll(self, record: ActorRecord, now: float) -> None:
        record.asked_at = now
        record.status_calls += 1
        if record.unanswered_since is None:
            record.unanswered_since = now
        # With the transport `ray`, only a call in flight reveals a remote member's death.
        is_member = isinstance(record, MemberRecord)
        is_remote_member = is_member and not record.is_placed_on(self.node)
        waits = is_remote_member and record.is_serving and self._cluster().transport is Transport.RAY
        arguments = [STATUS_INTERVAL_SECONDS] if waits else []
        then = partial(self._on_status, record)
        self.call(record, calls.STATUS, *arguments, then=then, is_urgent=is_member)

    # --- results ------------------------------------------------------------------------------

    def _on_location(self, record: ActorRecord, result: Location | CallError) -> None:
        if isinstance(result, CallError):
            record.locate_again_at = self.clock() + LOOP_INTERVAL_SECONDS
            return
        record.process_id, record.ray_node, record.version, settings = result
        record.settings = decode_fixed(settings)
        record.placed_on = record.ray_node
        if record.directory and record.pin is not None:
            # An earlier supervisor may have moved the actor, and ended before it stored that.
            record.pin = self._pins_at_take_over.get(record.ray_node, record.pin)
            if record.is_serving:
                self._update_home(record)
        if record.is_placed_on(self.node) and not self._runtime.watch_process(record.name, record.process_id):
            self._on_death(record, f"process {record.process_id} ended")

    def _on_open(self, record: ActorRecord, result: Any) -> None:
        if isinstance(result, CallError):
            self._on_open_error(record, result)
            return
        record.opened(result)
        self._update_home(record)
        record.has_opened = record.is_at_home = True
        record.search = None
        self._raise_minimums(record)
        record.state.opened(self.clock())
        if isinstance(record, MemberRecord):
            self.addresses_version += 1
            self._on_opened()

    def _update_home(self, record: ActorRecord) -> None:
        if record.home is not None and record.pin is not None and record.pin != record.home:
            self._note("found", who=record.name, node=record.pin.name, before=record.home.name)
        record.home = record.pin

    def _on_open_error(self, record: ActorRecord, failed: CallError) -> None:
        if failed.kind is Failure.UNAVAILABLE:  # the actor may still be opening
            record.open_again_at = self.clock() + LOOP_INTERVAL_SECONDS
        elif failed.kind is Failure.RAISED:
            cause = getattr(failed.error, "cause", failed.error)
            is_transient = isinstance(failed.error, DataDirectoryInUseError | StorageBusyError)
            if isinstance(failed.error, OperatingError) and not is_transient:
                self._refused(record, cause)
            else:
                problem = f"{type(cause).__name__}: {cause}"
                was_sick = isinstance(record, MemberRecord) and record.sickness.was_restarted
                if was_sick and isinstance(failed.error, DataDirectoryInUseError):
                    problem = "it was restarted, but its previous process has not ended yet"
                self._note("died", who=record.name, reason=problem)
                record.state.died(problem, self.clock())
            self._clean_up(record)

    def _on_status(self, record: ActorRecord, result: bytes | CallError) -> None:
        if record.state.is_alive:  # a death has reset the count
            record.status_calls -= 1
        self._store_status(record, result)

    def _store_status(self, record: ActorRecord, result: bytes | CallError) -> None:
        if isinstance(result, CallError):
            return
        before, record.unanswered_since = _sockets_of(record), None
        record.answered(result)
        self._raise_minimums(record)
        if isinstance(record, MemberRecord):
            record.note_leadership(self.clock())
        if _sockets_of(record) != before:
            self.addresses_version += 1  # it now also listens for other hosts

    def _raise_minimums(self, source: ActorRecord) -> None:
        if isinstance(source, MemberRecord) and source.status is not None and source.pin is not None:
            is_synced = self._cluster().tuning.durability is Durability.SYNCED
            for member in members_of(self.records):
                member.minimum = raised(member.minimum, member.spec.id, source.status, is_synced=is_synced)

    def _refused(self, record: ActorRecord, error: BaseException) -> None:
        """Handle an actor that cannot open. A member with a damaged disk is marked for replacement. A bad
        copy on another machine says nothing about the original, so the search for that continues."""
        problem, now = f"{type(error).__name__}: {error}", self.clock()
        is_copy = not record.is_at_home
        if isinstance(record, MemberRecord) and isinstance(error, StorageCorruptError) and not is_copy:
            record.is_quarantined = True
        if problem != record.state.problem:  # log it once, not on every retry
            self._note("cannot_open", who=record.name, reason=problem)
        record.state.refused(problem, now)
        if record.search is not None:
            record.search.refuse(record.placed_on, str(error), now + REFUSED_PAUSE_SECONDS)
        record.ray_node = record.placed_on
        record.placed_on, record.pin, record.is_at_home = "", record.home, True
        if is_copy:
            record.state.postponed(problem, now)

    def _on_death(self, record: ActorRecord, problem: str, event: str = "died") -> None:
        is_planned = event == "died" and record.state.is_end_planned(self.clock())
        record.state.died("" if is_planned else problem, self.clock())
        if isinstance(record, MemberRecord):
            # Sent first: if it was the leader, the election starts before any timeout.
            for other in self.serving():
                self.call(other, calls.MEMBER_DIED, record.spec.id)
        if is_planned:
            self._note("restarted", who=record.name, reason=ROLLING_RESTART, process=record.process_id)
        else:
            output = self._runtime.output_of(record.process_id) if record.is_placed_on(self.node) else ""
            self._note(event, who=record.name, reason=problem, output=output, process=record.process_id)
        self._clean_up(record)

    def _clean_up(self, record: ActorRecord) -> None:
        self._runtime.forget_process(record.name)
        self._runtime.kill_actor(record.handle)
        record.forget_process()
