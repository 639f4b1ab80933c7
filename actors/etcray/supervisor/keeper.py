"""Keeps actors alive: creates, opens, connects and polls them, and cleans up after them. `supervision`
decides when, and `locating` where.

One thread does all of it. It never waits for a call: results come back as `News` through a queue. Results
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
from etcray.supervisor.membership.minimum_state import raised
from etcray.supervisor.placement.locating import SearchingError, locate
from etcray.supervisor.placement.matching import pin_of
from etcray.supervisor.supervision import REFUSED_PAUSE_SECONDS, Charge, Phase, Supervision
from etcray.supervisor.watched import (
    ActorFactory,
    Known,
    Watched,
    WatchedGateway,
    WatchedHistory,
    WatchedMember,
    member_id_of,
    members_of,
)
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

HISTORY_PATIENCE_SECONDS: Final = 20.0
"""For so long after its own start the supervisor lets members and gateways come up before the history, whose
processes would take the processor from them."""

STOP_CALL_SECONDS: Final = 15.0
"""A member that has not stopped by then is killed: its log has everything that it acknowledged."""

Classes = dict[type[Watched], ActorFactory]


@dataclass(frozen=True, slots=True)
class News:
    """How a call to an actor ended."""

    name: str
    generation: int
    call: str
    answer: Any
    error: BaseException | None


def _sockets_of(watched: Watched) -> object:
    return watched.status.stream if isinstance(watched, WatchedMember) and watched.status else None


class Keeper:
    """Not thread-safe, but for `wake`."""

    def __init__(
        self,
        watched: Iterable[Watched],
        classes: Classes,
        cluster: Callable[[], ClusterSpec],
        on_news: Callable[[News], None],
        note: Note = nothing,
    ) -> None:
        """`cluster` gives the spec as it is now. `on_news` hears of the calls made with `call` by others,
        and of "open", after the keeper itself."""
        self.watched: dict[str, Watched] = {one.name: one for one in watched}
        self.clock = TickClock(time.monotonic, 2 * LOOP_INTERVAL_SECONDS)
        """For all of the supervisor's patience: see `tick_clock`."""
        self.supervision = Supervision(self.watched, self.clock())
        self._history_at = self.clock() + HISTORY_PATIENCE_SECONDS
        self.node: Final = ray_runtime.own_node()
        self.node_name = ""
        """As people know it."""
        self._classes = classes
        self._cluster = cluster
        self._on_news = on_news
        self._note = note
        self._processes = ProcessWatch()
        self._news: queue.SimpleQueue[News] = queue.SimpleQueue()
        self._introduction = 0
        """Raised whenever there is somebody else to know of; whoever was introduced at a lower number has yet
        to be told."""

    # --- what there is ------------------------------------------------------------------------

    def find_living(self) -> None:
        """Take over what a supervisor before this one created. `open` tells whether it is of use:
        it returns at once where it was called before."""
        own = (node for node in ray_runtime.living_nodes() if node["NodeID"] == self.node)
        self.node_name = next((pin_of(node).name for node in own), "")
        for watched in self.watched.values():
            self._take_over(watched)

    def _take_over(self, watched: Watched) -> None:
        handle = ray_runtime.find_actor(watched.ray_name)
        if handle is not None:
            watched.handle = handle
            self._begin(watched)

    def adopt(self, watched: Watched) -> None:
        """One more; it is created at the next turn."""
        self.watched[watched.name] = watched
        self.supervision.adopt(watched.name, self.clock())
        self._take_over(watched)

    def dismiss(self, name: str, seconds: float = 2.0) -> None:
        """Let it close its files, for a moment, and end it; it is not watched any more."""
        watched = self.watched.pop(name)
        self.supervision.dismiss(name)
        self._processes.forget(name)
        self.stop([watched], seconds)

    def stop(self, group: list[Watched], seconds: float = STOP_CALL_SECONDS) -> None:
        """Stop them cleanly, together, and end their processes."""
        living = [watched for watched in group if watched.handle is not None]
        ray_runtime.wait_for([watched.handle.stop.remote() for watched in living], seconds)
        for watched in living:
            ray_runtime.end_actor(watched.handle)
        wait_until_gone([w.process_id for w in living if w.process_id and w.is_placed_on(self.node)], 5.0)
        for watched in living:
            watched.handle = None

    def serving(self) -> list[Watched]:
        """Those that have opened and are not known to be dead."""
        charges = self.supervision.charges
        return [one for name, one in self.watched.items() if charges[name].phase is Phase.SERVING]

    def is_serving(self, watched: Watched) -> bool:
        return self.supervision.charges[watched.name].phase is Phase.SERVING

    def gateways(self) -> list[GatewaySpec]:
        """Where clients are sent: not to one that could never open, if there is another. Somebody else may
        have its port."""
        gateways = [one for one in self.watched.values() if isinstance(one, WatchedGateway)]
        able = [one for one in gateways if one.has_opened or not self.supervision.charges[one.name].problem]
        return [one.spec for one in able or gateways]

    # --- the loop -----------------------------------------------------------------------------

    def turn(self) -> None:
        """Do what is due, without waiting for anything."""
        now = self.clock()
        for charge in self.supervision.due(now):
            if isinstance(self.watched[charge.name], WatchedHistory) and self._are_others_starting(now):
                self.supervision.postponed(charge.name, "", now + LOOP_INTERVAL_SECONDS)
            else:
                self._create(charge)
        self._introduce(now)
        for name, watched in self.watched.items():
            if watched.open_again_at <= now:
                self._open(watched)
            self._ask(name, watched, now)

    def wait(self) -> None:
        """Until there is something to do; then hear what happened."""
        next_due = self.supervision.next_due()
        pause = LOOP_INTERVAL_SECONDS
        if next_due is not None:
            pause = min(pause, next_due - self.clock())
        for name in self._processes.wait(pause):
            self._on_death(self.watched[name], f"process {self.watched[name].process_id} ended")
        while not self._news.empty():
            self._hear(self._news.get())

    def wake(self) -> None:
        """End a `wait` early. From any thread."""
        self._processes.wake()

    def _are_others_starting(self, now: float) -> bool:
        """For the first time, and nothing speaks against it."""
        return now < self._history_at and any(
            charge.phase in (Phase.WAITING, Phase.OPENING) and charge.generation < 2 and not charge.problem
            for name, charge in self.supervision.charges.items()
            if not isinstance(self.watched[name], WatchedHistory)
        )

    def _create(self, charge: Charge) -> None:
        watched = self.watched[charge.name]
        now = self.clock()
        try:
            watched.handle = self._new_actor(watched)
        except ValueError as error:
            # 1. An actor died; 2. it was killed in Ray's books, too; 3. but its name is free only
            # when Ray's control service has dealt with that, which may be a moment later.
            self.supervision.postponed(charge.name, str(error), now + NAME_PAUSE_SECONDS)
            return
        except SearchingError:
            self.supervision.postponed(charge.name, charge.problem, now + SEARCH_PAUSE_SECONDS)
            return
        except LookupError as error:
            self.supervision.postponed(charge.name, str(error), now + NODE_PAUSE_SECONDS)
            return
        except OperatingError as error:
            self._refused(watched, error)
            return
        except Exception as error:
            self._note("internal_error", who=watched.name, reason=traceback.format_exc())
            self.supervision.refused(charge.name, f"{type(error).__name__}: {error}", now)
            return
        self._begin(watched)

    def _new_actor(self, watched: Watched) -> Any:
        """Raises ValueError if Ray still has an actor of that name, LookupError if the node where it
        belongs is away, QuarantinedError if its directory is gone."""
        cluster = self._cluster()
        node = self._place(watched)
        if node == self.node:
            watched.check(cluster)
        return ray_runtime.create_actor(
            self._classes[type(watched)](),
            watched.arguments(cluster),
            name=watched.ray_name,
            node=node,
            options=watched.options,
        )

    def _place(self, watched: Watched) -> str:
        """The id of the Ray node where the actor has to live. Raises LookupError."""
        if watched.pin is None:
            return self.node
        nodes = ray_runtime.living_nodes()
        return locate(watched, self.watched.values(), self._cluster(), nodes, self.node, self.clock())

    def _begin(self, watched: Watched) -> None:
        """An actor exists: know it, learn where it runs, and have it open."""
        watched.forget_process()
        watched.ray_node = ""
        self.supervision.created(watched.name, self.clock())
        self._open(watched)

    def _open(self, watched: Watched) -> None:
        """Asked again while it opens, it answers once it has."""
        watched.open_again_at = inf
        if not watched.process_id:
            self.call(watched, "locate", watched.handle.__ray_call__, ray_runtime.locator())
        self.call(watched, "open", watched.handle.open)

    def introduce_soon(self) -> None:
        """There is another member, or one less."""
        self._introduction += 1

    def _introduce(self, now: float) -> None:
        """Tell everybody who serves where all members are, and of the history, after each change, and one
        introduction at a time.

        A member that opens later makes this due when it does, so it is not left out."""
        serving = self.serving()
        untold = [
            watched
            for watched in serving
            if watched.introduced < self._introduction
            and not watched.introductions_awaited
            and watched.introduce_after <= now
        ]
        if not untold:
            return
        addresses = {int(m.spec.id): m.address(self._cluster().transport) for m in members_of(self.watched)}
        members = {member: address for member, address in addresses.items() if address is not None}
        history = next(
            (w.handle for w in serving if isinstance(w, WatchedHistory) and w.role == "active"), None
        )
        pinned = [member for member in members_of(self.watched) if member.pin is not None]
        incarnations = {int(member.spec.id): member.minimum.incarnation for member in pinned}
        urls = urls_in_member_order(self.gateways(), {member.name: member.pin for member in pinned})
        known = Known(members, history, urls, incarnations)
        for watched in untold:
            watched.introduced = self._introduction
            introductions = watched.introductions(known)
            watched.introductions_awaited = len(introductions)
            for method, told in introductions:
                self.call(watched, "introduce", method, told)

    def _ask(self, name: str, watched: Watched, now: float) -> None:
        interval = STATUS_REPEAT_SECONDS if watched.status_calls else STATUS_INTERVAL_SECONDS
        is_time = now - watched.asked_at >= interval
        phase = self.supervision.charges[name].phase
        answers = phase is Phase.SERVING or (phase is Phase.OPENING and watched.tells_progress)
        if answers and is_time and watched.status_calls < STATUS_CALLS_MAX:
            watched.asked_at = now
            watched.status_calls += 1
            # Without sockets nobody sees the end of a member on another node, except by a call in flight.
            is_remote_member = member_id_of(watched) != NOBODY and not watched.is_placed_on(self.node)
            waits = is_remote_member and phase is Phase.SERVING and self._cluster().transport is Transport.RAY
            self.call(watched, "status", watched.handle.status, *([STATUS_INTERVAL_SECONDS] if waits else []))

    def call(self, watched: Watched, call: str, method: Any, *arguments: Any) -> None:
        """Call an actor; how it ends comes back as news."""
        name = watched.name
        generation = self.supervision.charges[name].generation

        def on_end(future: Any) -> None:
            error = future.exception()
            answer = None if error is not None else future.result()
            self._news.put(News(name, generation, call, answer, error))
            self._processes.wake()

        method.remote(*arguments).future().add_done_callback(on_end)

    # --- news ---------------------------------------------------------------------------------

    def _hear(self, news: News) -> None:
        if not self.supervision.is_current(news.name, news.generation):
            return
        watched = self.watched[news.name]
        if news.call == "status":
            watched.status_calls -= 1
        elif news.call == "introduce":
            watched.introductions_awaited -= 1
        if news.error is None:
            self.supervision.succeeded(news.name, news.call)
        if news.error is not None:
            self._on_error(news, watched, news.error)
        elif news.call == "locate":
            watched.process_id, watched.ray_node, watched.version = news.answer
            watched.placed_on = watched.ray_node
            is_here = watched.is_placed_on(self.node)
            if is_here and not self._processes.watch(news.name, watched.process_id):
                self._on_death(watched, f"process {watched.process_id} ended")
        elif news.call == "open":
            watched.opened(news.answer)
            self._settle(watched)
            self.supervision.opened(news.name, self.clock())
            self.introduce_soon()
        else:
            if news.call == "status":
                self._answered(watched, news.answer)
            self.supervision.answered(news.name, self.clock())
        self._on_news(news)

    def _settle(self, watched: Watched) -> None:
        """It has opened, perhaps on another machine than before."""
        if watched.home is not None and watched.pin is not None and watched.pin != watched.home:
            self._note("found", who=watched.name, node=watched.pin.name, before=watched.home.name)
        watched.has_opened = watched.is_at_home = True
        watched.home, watched.search = watched.pin, None
        self._raise_minimums(watched)

    def _raise_minimums(self, source: Watched) -> None:
        if isinstance(source, WatchedMember) and source.status is not None and source.pin is not None:
            is_synced = self._cluster().tuning.durability is Durability.SYNCED
            for member in members_of(self.watched):
                member.minimum = raised(member.minimum, member.spec.id, source.status, is_synced=is_synced)

    def _answered(self, watched: Watched, status: Any) -> None:
        before = _sockets_of(watched)
        watched.answered(status)
        self._raise_minimums(watched)
        if isinstance(watched, WatchedMember):
            watched.note_leadership(self.clock())
        if _sockets_of(watched) != before:
            self.introduce_soon()  # it listens for other hosts now, too

    def _on_error(self, news: News, watched: Watched, error: BaseException) -> None:
        problem = problem_of(error)
        failure = failure_of(error)
        if failure is Failure.DEAD:
            self._on_death(watched, problem)
        elif failure is Failure.RAISED and news.call == "open":
            cause = getattr(error, "cause", error)
            passes = isinstance(error, DataDirectoryInUseError | StorageBusyError)
            if isinstance(error, OperatingError) and not passes:
                self._refused(watched, cause)
            else:
                problem = f"{type(cause).__name__}: {cause}"
                self._note("died", who=watched.name, reason=problem)
                self.supervision.died(news.name, problem, self.clock())
            self._bury(watched)
        elif news.call == "open":
            # Unavailable: it may be back in a moment, and may be opening all the time.
            self.supervision.failed(news.name, news.call, problem)
            watched.open_again_at = self.clock() + LOOP_INTERVAL_SECONDS
        else:
            said = problem if failure is Failure.UNAVAILABLE else f"{news.call}: {problem}"
            self.supervision.failed(news.name, news.call, said)
            if news.call == "introduce":
                watched.introduced = 0
                watched.introduce_after = self.clock() + LOOP_INTERVAL_SECONDS

    def _refused(self, watched: Watched, error: BaseException) -> None:
        """It cannot open. A damaged or lost disk is for the membership to deal with; a bad copy on another
        machine says nothing about the original, which is looked for further."""
        problem, now = f"{type(error).__name__}: {error}", self.clock()
        is_copy = not watched.is_at_home
        if isinstance(watched, WatchedMember) and isinstance(error, StorageCorruptError) and not is_copy:
            watched.is_quarantined = True
        if isinstance(watched, WatchedGateway):
            self.introduce_soon()  # the others do not tell clients of it any more
        if problem != self.supervision.charges[watched.name].problem:  # it is tried again and again
            self._note("cannot_open", who=watched.name, reason=problem)
        self.supervision.refused(watched.name, problem, now)
        if watched.search is not None:
            watched.search.refuse(watched.placed_on, str(error), now + REFUSED_PAUSE_SECONDS)
        watched.ray_node = watched.placed_on
        watched.placed_on, watched.pin, watched.is_at_home = "", watched.home, True
        if is_copy:
            self.supervision.postponed(watched.name, problem, now)

    def _on_death(self, watched: Watched, problem: str) -> None:
        self.supervision.died(watched.name, problem, self.clock())
        member = member_id_of(watched)
        if member != NOBODY:
            # First of all: if it led, the others elect the next leader, and the gateways look for it,
            # while its own calls have not even failed yet.
            for other in self.serving():
                self.call(other, "tell", other.handle.member_died, member)
        if watched.is_let_go:
            self.introduce_soon()
        output = output_of(watched.process_id) if watched.is_placed_on(self.node) else ""
        self._note("died", who=watched.name, reason=problem, output=output, process=watched.process_id)
        self._bury(watched)

    def _bury(self, watched: Watched) -> None:
        self._processes.forget(watched.name)
        ray_runtime.end_actor(watched.handle)
        watched.forget_process()
