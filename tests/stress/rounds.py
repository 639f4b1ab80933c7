"""One round: load, run everything at once, restart, compare, and delete."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

from etcray_bench import failures
from tests.stress.activities import (
    ACTIVITIES,
    WRITES_AT_ONCE,
    WRITTEN,
    Activity,
    User,
    World,
    hash_at,
    initial_writes,
)
from tests.stress.data import check_list
from tests.stress.plan import Plan
from tests.stress.served import OWN_PROGRAM, CommandError, Served
from tests.stress.tolerance import patiently, tolerated

OVERTIME_SECONDS = 360
"""A round goes on for at most so long, until each activity has succeeded once."""
RETRY_SECONDS = 1.0


class Round:
    def __init__(self, plan: Plan, activities: Sequence[Activity] = ACTIVITIES) -> None:
        self._plan = plan
        self._activities = activities
        self.succeeded: Counter[str] = Counter()
        self.tolerated: Counter[str] = Counter()
        self._errors: list[BaseException] = []
        self._lock = threading.Lock()
        self._time_is_up = threading.Event()
        """From then on, only activities without a success go on."""

    def run(self, directory: Path, seconds: float, program: Sequence[str] = OWN_PROGRAM) -> None:
        """Raises the first failure."""
        served = Served(program, directory, self._plan)
        with failures.Watch() as watch:
            try:
                served.start()
                world = World.of(self._plan, served)
                self._load(world)
                self._run_activities(world, seconds, watch)
                self._compare_after_restart(world)
            finally:
                with suppress(CommandError):
                    served.stop()
                served.check_members()
        if program == OWN_PROGRAM:
            printed = served.run("delete", "--data-dir=data", "--yes")
            assert not list((directory / "data").iterdir()), f"`delete` has left own files: {printed}"

    def _load(self, world: World) -> None:
        with closing(User(world, "load")) as user, ThreadPoolExecutor(WRITES_AT_ONCE) as pool:
            list(pool.map(lambda sizes: patiently(lambda: user.write(sizes)), initial_writes(self._plan)))

    def _run_activities(self, world: World, seconds: float, watch: failures.Watch) -> None:
        threads = [
            threading.Thread(target=self._repeat, args=(world, activity), daemon=True)
            for activity in self._activities
        ]
        end = time.monotonic() + seconds
        for thread in threads:
            thread.start()
        try:
            while any(thread.is_alive() for thread in threads):
                time.sleep(0.5)
                watch.check()
                world.served.check_members()
                if self._errors:
                    raise self._errors[0]
                if time.monotonic() >= end:
                    self._time_is_up.set()
                never = [one.name for one in self._activities if not self.succeeded[one.name]]
                if self._time_is_up.is_set() and not never:
                    world.is_over.set()
                assert time.monotonic() < end + OVERTIME_SECONDS, f"still busy; without a success: {never}"
        finally:
            world.is_over.set()
            self._time_is_up.set()
        if self._errors:
            raise self._errors[0]

    def _repeat(self, world: World, activity: Activity) -> None:
        with closing(User(world, activity.name)) as user:
            pause = user.rng.uniform(0, min(activity.pause_seconds, 20))
            while not world.is_over.is_set():
                if not self.succeeded[activity.name]:
                    world.is_over.wait(pause)
                elif self._time_is_up.wait(pause):
                    return
                try:
                    activity.step(user)
                    counter, name = self.succeeded, activity.name
                    pause = user.rng.uniform(0, 2 * activity.pause_seconds)
                except Exception as error:
                    if (reason := tolerated(error)) is None:
                        error.add_note(f"in the activity {activity.name}")
                        self._errors.append(error)
                        return
                    counter, name, pause = self.tolerated, f"{activity.name}: {reason}", RETRY_SECONDS
                with self._lock:
                    counter[name] += 1

    def _compare_after_restart(self, world: World) -> None:
        with closing(User(world, "before")) as user:
            revision = patiently(user.revision)
            expected = patiently(lambda: hash_at(user, revision))
        world.served.stop()
        world.served.start()
        with closing(User(world, "after")) as user:
            found = patiently(lambda: user.kv.range(WRITTEN, prefix=True))
            check_list(found.kvs)
            world.ledger.check(found)
            found_hash = patiently(lambda: hash_at(user, revision))
            assert found_hash == expected, f"the restart has changed revision {revision}"
        assert patiently(world.served.status)["alarms"] == []
        if self.succeeded["backups"]:
            world.served.run("backup", "--check", "backups")

    def report(self) -> str:
        lines = [", ".join(f"{name} {times}" for name, times in sorted(self.succeeded.items()))]
        lines += [f"tolerated {times} times: {name}" for name, times in self.tolerated.most_common()]
        return "\n".join(f"  {line}" for line in lines)
