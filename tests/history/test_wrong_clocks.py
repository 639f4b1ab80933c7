"""A lookup by time gives the state at the true time, or fails or warns, whatever the leaders' clocks said."""

from __future__ import annotations

import random
import time
from bisect import bisect_right
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.restoring import restore_history
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history import erasing
from etcray_storage.history.retention import Retention, expiry_ms
from etcray_storage.history.store import HistoryStore
from etcray_storage.history.times import COLUMNS, stretches_in
from etcray_storage.lineage import Ancestor
from etcray_storage.machine.clock import Clock
from etcray_storage.protocol import versions
from etcray_storage.query.result_types import WARNING
from etcray_storage.revisions.timeline import DAY_MS, SUSPECTS_MAX, Stretch, Timeline, timeline_of
from tests.history.model import Model, ask, open_store, rows_of, table_of
from tests.storage.backup.test_backups import back_up
from tests.suites import seeds

MINUTE, HOUR, YEAR = 60_000, 3_600_000, 365 * DAY_MS
BEGIN = 1_700_000_000_000
BOOT_IN_1970 = -BEGIN
ERRORS = (HOUR, DAY_MS, YEAR, 20 * YEAR, -HOUR, -DAY_MS, -YEAR, BOOT_IN_1970)
PAUSE_MS_MAX = 10 * MINUTE
"""Less than half of any error: longer pauses can hide one."""


class World:
    """Writes at true times, which the replicated clock dates by the leader's."""

    def __init__(self, version: int = versions.NEWEST, now_ms: int = BEGIN) -> None:
        self.model, self.now_ms, self.version = Model(), now_ms, version
        self.true_ms: list[int] = []
        self.wrong: set[int] = set()
        self._clock = Clock()

    def write(self, count: int = 1, error_ms: int = 0, pause_ms: int = MINUTE) -> None:
        for _ in range(count):
            self.now_ms += pause_ms
            self._clock.advance(self.now_ms + error_ms, self.version)
            self.model.time_ms = self._clock.time_ms
            self.model.change({b"price": b"%d" % (self.model.revision + 1)}, pause_ms=0)
            self.true_ms.append(self.now_ms)
            if self._clock.time_ms != self.now_ms:
                self.wrong.add(self.model.revision)

    def revision_at(self, time_ms: int) -> int:
        return 1 + bisect_right(self.true_ms, time_ms)

    def stretches(self) -> list[Stretch]:
        return stretches_in(self.model.table(1, self.model.revision).select(COLUMNS))

    def moments(self) -> list[int]:
        return [one + 1 for one in self.true_ms]

    def stored(self, directory: Path, part_revisions: int = 7) -> closing[HistoryStore]:
        store = open_store(directory)
        for after in range(1, self.model.revision):
            if after % part_revisions == 0:
                store.seal()
            store.append(self.model.batch(after, after + 1))
            snapshot = store.snapshot()
            snapshot.stretches()  # as a lookup meanwhile, so that the cache has to follow
            snapshot.release()
        return closing(store)


def world_of(seed: int, episodes: int = 3) -> World:
    """A right clock and wrong ones take turns. The first may be wrong, and the last."""
    chance, world = random.Random(seed), World()

    def write(count: int, error_ms: int) -> None:
        for _ in range(count):
            world.write(1, error_ms, chance.randrange(10, PAUSE_MS_MAX))

    if chance.random() < 0.2:
        write(chance.randint(1, 5), chance.choice((YEAR, DAY_MS, BOOT_IN_1970)))
    same = chance.choice((None, *ERRORS))  # one member's clock, whenever it leads
    for _ in range(chance.randint(1, episodes)):
        write(chance.choice((1, 3, 20)), 0)
        write(chance.choice((1, 2, 20)), same or chance.choice(ERRORS))
    write(chance.choice((0, 1, 20)), 0)
    world.now_ms += MINUTE
    return world


def looked_up(world: World, timeline: Timeline, time_ms: int) -> int | None:
    if timeline.suspect_at(time_ms):
        return None
    rows = (timeline.dated(Stretch(row.main, row.main, row.time_ms, row.time_ms)) for row in world.model.rows)
    return max((row.last for row in rows if row.last_ms <= time_ms), default=1)


def as_of(store: HistoryStore, time_ms: int, **limits: object) -> tuple[int, str]:
    """The revision that `kv_as_of` shows, and the warning."""
    sql = "SELECT coalesce(max(mod_revision), 1), revision_at($1) FROM kv_as_of($1)"
    answer = ask(store, sql, text_of(time_ms), **limits)
    ((shown, revision),) = rows_of(answer)
    assert shown == revision
    return revision, table_of(answer).schema.metadata[WARNING].decode()


def warning(store: HistoryStore, sql: str, *times: int) -> str:
    return str(table_of(ask(store, sql, *map(text_of, times))).schema.metadata[WARNING].decode())


def text_of(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(" ", "milliseconds")


class WallClock:
    def __init__(self) -> None:
        self.ms = BEGIN


@pytest.fixture
def wall(monkeypatch: pytest.MonkeyPatch) -> WallClock:
    clock = WallClock()
    monkeypatch.setattr(time, "time_ns", lambda: clock.ms * 1_000_000)
    monkeypatch.setattr(time, "time", lambda: clock.ms / 1000)
    return clock


@pytest.mark.slow
def test_no_time_has_another_state_in_silence(is_long: bool) -> None:
    answered = right = 0
    for seed in range(2_000 if is_long else 200):
        world = world_of(seed)
        timeline = timeline_of(world.stretches(), world.now_ms)
        for time_ms in world.moments():
            found, true = looked_up(world, timeline, time_ms), world.revision_at(time_ms)
            assert found in (None, true), f"seed {seed}"
            if not {true, true + 1} & world.wrong:
                answered, right = answered + (found is not None), right + 1
    assert answered > 0.8 * right


@pytest.mark.parametrize("error_ms", [DAY_MS, YEAR, -YEAR, BOOT_IN_1970])
@pytest.mark.parametrize("episodes", [1, 3])
def test_only_the_times_of_an_episode_are_unknown(error_ms: int, episodes: int) -> None:
    world = World()
    for _ in range(episodes):
        world.write(5)
        world.write(3, error_ms)
    world.write(5)
    timeline = timeline_of(world.stretches(), world.now_ms + HOUR)
    assert {
        one for suspect in timeline.suspects for one in range(suspect.first, suspect.last + 1)
    } == world.wrong
    for time_ms in [*world.moments(), world.now_ms + HOUR]:
        true = world.revision_at(time_ms)
        assert looked_up(world, timeline, time_ms) == (None if {true, true + 1} & world.wrong else true)


@pytest.mark.parametrize(
    "errors", [(YEAR, BOOT_IN_1970), (BOOT_IN_1970, YEAR), (DAY_MS, YEAR), (YEAR, DAY_MS)]
)
def test_one_wrong_clock_may_follow_another(errors: tuple[int, int]) -> None:
    world = World()
    for error_ms in (0, *errors, 0):
        world.write(4, error_ms)
    timeline = timeline_of(world.stretches(), world.now_ms)
    for time_ms in world.moments():
        assert looked_up(world, timeline, time_ms) in (None, world.revision_at(time_ms))
    assert looked_up(world, timeline, world.now_ms) == world.model.revision


def test_the_oldest_of_very_many_episodes_are_joined() -> None:
    world = World()
    for _ in range(SUSPECTS_MAX + 5):
        world.write(1)
        world.write(1, YEAR)
    world.write(2)
    stretches = [Stretch(row.main, row.main, row.time_ms, row.time_ms) for row in world.model.rows]
    timeline = timeline_of(stretches, world.now_ms)
    assert len(timeline.suspects) == SUSPECTS_MAX
    assert all(map(timeline.suspect_of, world.wrong))
    assert looked_up(world, timeline, world.now_ms) == world.model.revision


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, long=30))
def test_sql_restores_and_erasures_find_the_true_revision(seed: int, tmp_path: Path, wall: WallClock) -> None:
    world, chance = world_of(seed, episodes=2), random.Random(seed)
    wall.ms = world.now_ms
    with world.stored(tmp_path / "history") as store:
        back_up(store, tmp_path / "b", world.now_ms + chance.choice((0, 0, YEAR, BOOT_IN_1970)))
        snapshot = store.snapshot()
        timeline = snapshot.timeline(wall.ms)
        for time_ms in chance.sample(world.moments(), min(6, len(world.true_ms))):
            true = world.revision_at(time_ms)
            revision, warned = as_of(store, time_ms, readable=chance.choice((None, [(b"p", b"q")])))
            assert bool(warned) == bool(timeline.suspect_at(time_ms))
            if warned:
                with pytest.raises(erasing.UnknownTimeError):
                    erasing.revision_at(snapshot, time_ms, wall.ms)
            else:
                assert revision == true == erasing.revision_at(snapshot, time_ms, wall.ms) - 1
            try:
                assert find(tmp_path / "b", Point(time_ms=time_ms), str).revision == true
            except DataDirectoryError:
                assert warned or true == world.model.revision
        assert rows_of(ask(store, "SELECT revision_at('infinity')")) == [(world.model.revision,)]
        snapshot.release()


def test_a_stopped_clock_warns_and_recovers_at_the_next_version(tmp_path: Path, wall: WallClock) -> None:
    world = World(versions.CLOCK_STEPS - 1)
    world.write(2)
    world.write(1, YEAR)
    world.write(3)
    wall.ms = stopped_ms = world.now_ms
    with world.stored(tmp_path / "history") as store:
        assert as_of(store, world.true_ms[0]) == (2, "")
        assert as_of(store, stopped_ms)[1].endswith("a clock may have been wrong at revisions 4 to 7")
        back_up(store, tmp_path / "b", wall.ms)
        with pytest.raises(DataDirectoryError, match=r"revisions 4 to 7\. Ask .* --at-revision"):
            find(tmp_path / "b", Point(time_ms=stopped_ms), str)
        world.version = versions.CLOCK_STEPS
        world.write(2)
        wall.ms = world.now_ms
        store.append(world.model.batch(7, 9))
        assert as_of(store, world.true_ms[-2] + 1) == (8, "")
        assert as_of(store, stopped_ms)[1]


@pytest.mark.slow
def test_a_query_warns_if_it_depends_on_wrong_times(tmp_path: Path, wall: WallClock) -> None:
    world = World()
    for error_ms in (0, YEAR, 0):
        world.write(3, error_ms)
    wall.ms, (first, second, *_, late, last) = world.now_ms, world.true_ms
    between = "FROM history WHERE committed_at BETWEEN $1 AND $2"
    with world.stored(tmp_path) as store:
        assert not warning(store, between, first, second)
        assert not warning(store, between, late, last)
        assert not warning(store, "SELECT committed_at FROM history")
        assert not warning(store, "SELECT max(committed_at) FROM history WHERE mod_revision > 7")
        for sql, *times in (
            (between, second, late),
            ("FROM history WHERE committed_at > $1", late),  # it has the rows that claim a later time
            ("FROM history ORDER BY committed_at",),
            ("SELECT committed_at AS t FROM history ORDER BY t",),
            ("SELECT sum(epoch(duration)) FROM lifetimes",),
            ("FROM changes($1, $2)", first, world.true_ms[4]),
        ):
            assert warning(store, sql, *times).endswith("wrong at revisions 5 to 7"), sql


@pytest.mark.parametrize("restore_error_ms", [0, YEAR, BOOT_IN_1970])
@pytest.mark.parametrize(
    ("rows_error_ms", "backup_error_ms"), [(YEAR, YEAR), (0, YEAR), (0, -YEAR), (-YEAR, -YEAR)]
)
def test_a_restored_cluster_knows_which_times_it_lost(
    tmp_path: Path, wall: WallClock, rows_error_ms: int, backup_error_ms: int, restore_error_ms: int
) -> None:
    world = World()
    world.write(6)
    world.write(2, rows_error_ms)
    with world.stored(tmp_path / "old") as store:
        back_up(store, tmp_path / "b", world.now_ms + backup_error_ms)
    lost_ms, world.now_ms = world.now_ms + HOUR, world.now_ms + 2 * HOUR
    wall.ms = world.now_ms + restore_error_ms
    found = find(tmp_path / "b", Point(), str)
    restore_history(found, tmp_path / "new", "cafe", wall.ms)
    with closing(open_store(tmp_path / "new")) as store:
        store.ancestors = found.backup.lineage.restored(found.revision, found.time_ms, wall.ms)
        world.write(2)
        store.append(world.model.batch(found.revision, world.model.revision))
        snapshot = store.snapshot()
        unknown = snapshot.timeline(world.now_ms).unknown_times
        snapshot.release()
    for time_ms, is_known in ((world.true_ms[1], True), (lost_ms, False), (world.now_ms, True)):
        assert is_known != any(one.after_ms < time_ms < one.before_ms for one in unknown)


def test_a_backup_that_claims_a_later_time_is_not_taken_for_it(tmp_path: Path, wall: WallClock) -> None:
    world = World()
    world.write(3)
    with world.stored(tmp_path / "history") as store:
        back_up(store, tmp_path / "b", world.now_ms + YEAR)
        world.write(3)
        wall.ms = world.now_ms
        with pytest.raises(DataDirectoryError, match=f"ends with revision 4, at {world.true_ms[2]}"):
            find(tmp_path / "b", Point(time_ms=world.true_ms[4]), str)
        store.append(world.model.batch(4, 7))
        back_up(store, tmp_path / "b", world.now_ms)
    wall.ms += 2 * YEAR
    assert find(tmp_path / "b", Point(time_ms=world.true_ms[4]), str).revision == 6


def test_a_restore_under_right_clocks_keeps_its_span() -> None:
    stretches = [Stretch(2, 5, BEGIN, BEGIN + 9), Stretch(6, 8, BEGIN + HOUR, BEGIN + DAY_MS)]
    ancestor = Ancestor("cafe", 5, BEGIN + 50, BEGIN + MINUTE)
    (span,) = timeline_of(stretches, BEGIN + DAY_MS, [ancestor]).unknown_times
    assert span[:2] == (ancestor.known_ms, ancestor.restored_ms)


def test_retention_takes_no_young_revision_because_of_one_wrong_clock() -> None:
    for seed in range(300):
        chance, world = random.Random(seed), World()
        error_ms, age_ms = chance.choice(ERRORS), chance.choice((30 * MINUTE, 3 * HOUR, YEAR))
        world.write(chance.randint(1, 30), 0, PAUSE_MS_MAX)
        began_ms = world.now_ms
        world.write(chance.randint(0, 30), error_ms, PAUSE_MS_MAX)
        if is_corrected := chance.random() < 0.5:
            world.write(chance.randint(0, 30), 0, PAUSE_MS_MAX)
        now_ms = world.now_ms + (0 if is_corrected else error_ms)
        steady_ms = 0 if is_corrected else chance.randint(0, world.now_ms - began_ms)
        dated = list(map(timeline_of(world.stretches(), now_ms).dated, world.stretches()))
        limit_ms = expiry_ms(dated, age_ms, now_ms, [(now_ms - steady_ms, now_ms)])
        expired = max((one.last for one in dated if one.last_ms < limit_ms), default=1)
        assert expired <= world.revision_at(world.now_ms - age_ms), f"seed {seed}"


def test_retention_drops_old_revisions_whatever_time_they_claim(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World()
    for error_ms in (0, YEAR, 0):
        world.write(7, error_ms)
    wall, seconds = WallClock(), 0.0
    monkeypatch.setattr(time, "monotonic", lambda: seconds)
    with world.stored(tmp_path):
        pass
    with closing(HistoryStore.open(tmp_path, "cafe", Retention(age_seconds=3_600), lambda: wall.ms)) as store:
        for wall.ms in (world.now_ms, world.now_ms + 30 * DAY_MS, world.now_ms):
            store.forget()
            assert store.status().first_revision == 1
        wall.ms, seconds = wall.ms + 2 * HOUR, seconds + 7_200  # without any write
        store.forget()
        assert store.status().first_revision == 22
