"""Retention drops what its limits say and nothing else, and no answer hides what it has dropped."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import duckdb
import msgspec
import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster.screen import retention_of
from etcray.cli.main import app
from etcray.client import HistoryGapError
from etcray.client.errors import PreconditionError
from etcray.client.generated import change_feed
from etcray.config.option_table import options_from
from etcray.config.settings import changed, settings_of
from etcray.errors import OptionsError
from etcray.history.replication.peers import ListParts
from etcray.protocol.spec import HistorySpec
from etcray.sql.export import Export
from etcray.sql.export_files import DATABASE, ExportDirectory
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.manifests import read_backups
from etcray_storage.backup.restoring import restore_history
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history import dropping, rewriting, uptime
from etcray_storage.history.growth import DAY_MS, HOUR_MS
from etcray_storage.history.horizons import horizon_of, latest
from etcray_storage.history.receiving import Receiver, extent_in, make_offer, read_piece
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import HistoryBatch
from etcray_storage.history.store import HistoryStore
from etcray_storage.lineage import IMPORT_MARKER
from etcray_storage.query.views import exported
from etcray_storage.revisions.extents import EVERYTHING, continues
from tests.config.test_spellings import NEW
from tests.history.model import (
    Model,
    Row,
    all_rows,
    ask,
    expected_rows,
    pairs_of,
    rows_of,
    rows_table,
    table_of,
)
from tests.history.searching import files_with, secret
from tests.history.served import serving
from tests.storage.backup.test_backups import back_up, pairs_at, restored
from tests.storage.history.test_store import warning_of
from tests.storage.history.test_store_crash import StoreImages
from tests.storage.query.test_locks import COLUMNS, Story, assert_never_wrong, shown

pytestmark = pytest.mark.slow

DAY = 86_400
BEGIN_MS = 1_700_006_400_000
KEYS = (b"/cache/a", b"/cache/b", b"/cache/keep/a", b"/config/a", b"/config/b", b"/c", b"other", b"\xff")
BY_PREFIX = Retention(prefixes=(("/cache/", DAY),))


class World:
    """A store, the model of all its writes, and clocks that only the test moves."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory, self.model = directory, Model()
        self.model.time_ms = self.now_ms = BEGIN_MS
        monkeypatch.setattr(uptime, "time", SimpleNamespace(monotonic=lambda: self.now_ms / 1000))
        self.store = self.opened(directory, Retention())

    def opened(self, directory: Path, retention: Retention) -> HistoryStore:
        store = HistoryStore.open(directory, "cafe", Retention(), lambda: self.now_ms)
        store.forget()  # it reads the clock
        store.retention = retention
        return store

    def reopen(self) -> None:
        self.store.close()
        self.store = self.opened(self.directory, self.store.retention)

    def write(self, *changes: dict[bytes, bytes | None], pause_ms: int = 1) -> None:
        count = len(self.model.rows)
        for change in changes:
            self.now_ms += pause_ms
            self.model.change(change, self.now_ms - self.model.time_ms)
        rows = rows_table(self.model.rows[count:])
        self.store.append(HistoryBatch(self.store.position, self.model.revision, rows, []))

    def grow(self, chance: random.Random, revisions: int, pause_ms: int) -> None:
        values = (None, b"one", chance.randbytes(300))
        changes = [
            {key: chance.choice(values) for key in chance.sample(KEYS, chance.randint(1, 3))}
            for _ in range(revisions)
        ]
        self.write(*changes, pause_ms=pause_ms)

    def wait(self, ms: int = 0) -> None:
        self.now_ms += ms
        settle(self.store)

    def size(self) -> int:
        files = (*self.directory.glob("parts/*"), *self.directory.glob("tail-*"))
        return sum(path.stat().st_size for path in files)


def settle(store: HistoryStore) -> None:
    assert not all(store.forget() for _ in range(100)), "retention does not end"


def horizon_in(store: HistoryStore, key: bytes) -> int:
    """As readers see it."""
    return max(store.status().first_revision, horizon_of(store.manifest.horizons, key))


def assert_as_told(store: HistoryStore, model: Model) -> None:
    """It has exactly the rows that its horizons promise."""
    horizons = {row.key: horizon_in(store, row.key) for row in model.rows}
    newest = {row.key: row for row in model.rows if row.main <= horizons[row.key]}

    def stays(row: Row) -> bool:
        return row.main >= horizons[row.key] or (newest[row.key] is row and not row.tombstone)

    assert all_rows(store) == expected_rows([row for row in model.rows if stays(row)])


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    made = World(tmp_path / "history", monkeypatch)
    yield made
    made.store.close()


def drawn_retention(chance: random.Random) -> Retention:
    ages = (None, 3_600, DAY, 5 * DAY)
    prefixes = chance.sample(("/c", "/cache/", "/cache/keep/", "/config/"), chance.randint(0, 3))
    return Retention(
        chance.choice(ages),
        chance.choice((None, None, 1, 30)),
        prefixes=tuple((prefix, chance.choice(ages)) for prefix in prefixes),
    )


def allowed_horizons(world: World, key: bytes) -> tuple[int, int]:
    """The lowest and the highest that the limits allow."""
    limits, position = world.store.retention, world.model.revision
    own = [(len(prefix), age) for prefix, age in limits.prefixes if key.startswith(prefix.encode())]
    age = max(own)[1] if own else limits.age_seconds
    if own and age is None:
        return 1, 1

    def horizon(factor: float) -> int:
        old = (
            row.main for row in world.model.rows if age and row.time_ms < world.now_ms - age * 1000 * factor
        )
        far = position - int(limits.revisions * factor) if limits.revisions else 1
        return found if (found := max([far, *old])) > 2 else 1

    lowest = horizon(1.1)  # a horizon stops short of revisions that have lost all their rows
    return max(
        [1, *(row.main for row in world.model.rows if row.key == key and 2 < row.main <= lowest)]
    ), horizon(1)


@pytest.mark.parametrize("seed", range(3))
def test_each_key_keeps_what_its_limits_say_over_restarts_and_new_limits(
    world: World, monkeypatch: pytest.MonkeyPatch, seed: int, is_long: bool
) -> None:
    chance, before = random.Random(seed), dict.fromkeys(KEYS, 1)
    monkeypatch.setattr(dropping, "HISTORY_MERGE_PARTS", 2)
    monkeypatch.setattr(dropping, "HISTORY_TAIL_ROWS_MAX", chance.choice((4, 30, 1_000)))
    for step in range(400 if is_long else 24):
        if step % 8 == 0:
            world.store.retention = drawn_retention(chance)
        for _ in range(chance.randint(0, 3)):
            world.grow(chance, chance.randint(1, 6), chance.choice((1, HOUR_MS)))
            if chance.random() < 0.4:
                world.store.seal()
        world.wait(chance.choice((HOUR_MS, 9 * HOUR_MS, 2 * DAY_MS)))
        if chance.random() < 0.3:
            world.reopen()
        assert_as_told(world.store, world.model)
        for key in KEYS:
            lowest, highest = (max(one, before[key]) for one in allowed_horizons(world, key))
            before[key] = horizon_in(world.store, key)
            assert lowest <= before[key] <= highest, (step, key)
    assert pairs_of(world.store, "kv") == world.model.pairs(world.model.revision)


@pytest.mark.parametrize("seed", range(2))
def test_a_crash_at_any_moment_leaves_a_history_that_tells_the_truth(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    chance = random.Random(seed)
    for _ in range(3):
        world.store.seal()
        world.grow(chance, 10, 2 * HOUR_MS)
    world.wait(20 * HOUR_MS)
    world.store.retention = limits = replace(BY_PREFIX, age_seconds=(None, 2 * DAY)[seed])
    images = StoreImages(world.directory, tmp_path)
    with monkeypatch.context() as patched:
        images.before_all(patched)
        world.wait()
    assert len(images.taken) > 20
    for image in images.taken:
        with closing(world.opened(image, limits)) as again:
            assert (again.position, again.damage) == (world.model.revision, [])
            assert_as_told(again, world.model)
            settle(again)
            assert all_rows(again) == all_rows(world.store)
            assert len(list(image.glob("parts/*"))) == len(again.manifest.parts)


@pytest.mark.parametrize("restarts", [False, True])
def test_an_old_value_leaves_the_files_although_nothing_more_is_written(world: World, restarts: bool) -> None:
    old, deleted = secret("old"), secret("deleted")
    world.store.retention = Retention(age_seconds=90 * DAY)
    world.write({b"a": old, b"b": deleted}, {b"a": b"new"}, {b"b": None})
    for day in range(1, 92):
        world.wait(DAY_MS)
        if restarts:
            world.reopen()
        if day == 89:
            assert files_with(old, world.directory)
    assert files_with(old, world.directory) == files_with(deleted, world.directory) == []
    assert pairs_of(world.store, "kv_as_of(now())") == world.model.pairs(4)


@pytest.mark.parametrize("kept_bytes", [0, 300_000])
def test_a_limit_in_bytes_holds_with_few_writes(world: World, kept_bytes: int) -> None:
    chance, limit = random.Random(1), 100_000
    world.store.retention = Retention(bytes=limit, prefixes=(("/config/", None),))
    world.write({b"/config/a": chance.randbytes(kept_bytes)}, {b"/config/a": b""})
    sizes = []
    for _ in range(100):
        world.write(*({b"%d" % chance.randrange(5): chance.randbytes(2_000)} for _ in range(2)))
        world.wait()
        sizes.append(world.size())
    assert max(sizes) <= max(limit / 0.9, (kept_bytes + 30_000) * 1.25)
    assert min(sizes[50:]) > limit * 0.75
    assert_as_told(world.store, world.model)
    assert horizon_in(world.store, b"/config/a") == 1


def test_in_a_year_with_a_busy_cache_the_disk_levels_off_and_every_setting_stays(
    world: World, monkeypatch: pytest.MonkeyPatch, is_long: bool
) -> None:
    chance, steps, writes = random.Random(1), 730 if is_long else 52, 100
    written, write_part = [], rewriting.write_part

    def counted(*arguments):
        written.append(part := write_part(*arguments))
        return part

    monkeypatch.setattr(rewriting, "write_part", counted)
    world.store.retention = Retention(30 * DAY, prefixes=(("/cache/", DAY), ("/config/", None)))
    settings, sizes, files = [], [], []
    for step in range(steps):
        changes = [{b"/cache/%d" % chance.randrange(writes): chance.randbytes(500)} for _ in range(writes)]
        world.write(*changes, pause_ms=365 * DAY_MS // steps // writes)
        if step % (steps // 365 or 1) == 0:
            world.write({b"/config/%d" % chance.randrange(9): b"%d" % step}, pause_ms=0)
            settings.append((world.model.revision, b"%d" % step))
        world.model.rows.clear()
        world.wait()
        sizes.append(world.size())
        files.append(len(world.store.manifest.parts))
    month, stored = steps // 12, steps * writes * 500
    amplification = sum(part.bytes for part in written) / stored
    print(f"{max(sizes[:month])=} {max(sizes[-month:])=} {stored=} {max(files)=} {amplification=:.1f}")
    assert max(sizes[-month:]) < 1.2 * max(sizes[:month])
    assert max(files) <= 4
    assert amplification < 30
    answer = ask(
        world.store, "SELECT mod_revision, value FROM history WHERE key_text LIKE '/config/%' ORDER BY 1"
    )
    assert (rows_of(answer), warning_of(answer)) == (settings, "")


def test_a_part_that_loses_no_row_is_not_written_again(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dropping, "HISTORY_TAIL_ROWS_MAX", 8)
    world.store.retention, seen = BY_PREFIX, set()
    for _ in range(30):
        world.write(*({key: b""} for key in (b"/cache/a", b"/config/a") * 8), pause_ms=HOUR_MS)
        world.store.seal()
        world.wait()
        seen.update(world.store.manifest.parts)
    assert len(seen) <= 4 * 30


@pytest.fixture
def thinned(world: World) -> World:
    """The cache's horizon is at about revision 36 of 60."""
    world.grow(random.Random(3), 62, HOUR_MS)
    world.store.seal()
    world.store.retention = BY_PREFIX
    world.wait()
    assert 20 < latest(world.store.manifest.horizons) < world.model.revision - 10
    return world


ABOUT_OTHERS = (
    "key_text LIKE '/config/%'",
    "starts_with(key_text, '/con' || 'fig/') AND version > 0",
    "key = '/config/a' OR key_text IN ('other', '/c')",
    "key >= '/config/'::BLOB AND key < encode('/config0')",
    "key_text BETWEEN '/cache0' AND 'z'",
    "key_text NOT LIKE '/cache/%'",
    "NOT (key_text ^@ '/ca' OR key < '/')",
)
ABOUT_THE_CACHE = (
    "true",
    "key_text LIKE '/c%'",
    "key_text LIKE '/c_che/%'",
    "key_text ILIKE '/CACHE/%'",
    "key_text LIKE '/config/%' OR version > 0",
    "key_text NOT LIKE '/cache/%b'",
    "NOT (key_text LIKE '/cache/%' AND version = 0)",
    "key = '\\x2Fcache/a'",
    "key_text COLLATE NOCASE = '/CACHE/A'",
    "key_text BETWEEN '/CACHE/A' COLLATE NOCASE AND '/CACHE/Z'",
)


@pytest.mark.parametrize("condition", ABOUT_OTHERS + ABOUT_THE_CACHE)
def test_a_query_is_whole_or_says_that_it_is_not(thinned: World, tmp_path: Path, condition: str) -> None:
    changes, state = (
        f"FROM {one} WHERE {condition} ORDER BY key, mod_revision" for one in ("history", "kv_at(9)")
    )
    if condition in ABOUT_THE_CACHE:
        assert "old revisions of the keys under '/cache/'" in warning_of(ask(thinned.store, changes))
        assert ask(thinned.store, state).error_code == "retention"
        return
    with closing(thinned.opened(tmp_path / "whole", Retention())) as whole:
        whole.append(thinned.model.batch(1, thinned.model.revision))
        for sql in (changes, state):
            answer = ask(thinned.store, sql)
            assert (rows_of(answer), warning_of(answer)) == (rows_of(ask(whole, sql)), "")


def test_every_table_knows_which_keys_it_is_asked_for(thinned: World) -> None:
    store, horizon = thinned.store, latest(thinned.store.manifest.horizons)
    then = f"make_timestamptz({(BEGIN_MS + 9 * HOUR_MS) * 1000})"
    for sql in (
        "FROM history_of(?)",
        "FROM lifetimes WHERE key_text = ?",
        "FROM history_with_previous h JOIN kv USING (key) WHERE h.key_text = ?",
        f"FROM kv_as_of({then}) WHERE key_text = ?",
        "FROM changes(3, 50) WHERE key_text = ?",
        f"WITH asked AS (FROM kv WHERE key_text = ?) SELECT revision_at({then})",
    ):
        assert warning_of(ask(store, sql, "/config/a")) == "", sql
        answer = ask(store, sql, "/cache/a")
        assert answer.error_code == "retention" or warning_of(answer), sql
    for sql in (
        "FROM prefixes(1)",
        "FROM history a JOIN history b USING (mod_revision) WHERE a.key = '/c'",
        "FROM history a ANTI JOIN history b ON a.value = b.value WHERE a.key = '/c'",
        "FROM history AS h(value, key) WHERE key = 'one'",
        "FROM (SELECT '/CACHE/A' COLLATE NOCASE AS key_text) NATURAL JOIN history WHERE key_text < '/a'",
    ):
        assert warning_of(ask(store, sql)), sql
    assert warning_of(ask(store, f"FROM history WHERE mod_revision > {horizon}")) == ""
    assert warning_of(ask(store, "FROM history", readable=[(b"/config/", b"/config0")])) == ""
    assert pairs_of(store, f"kv_at({horizon})") == thinned.model.pairs(horizon)
    assert rows_of(ask(store, "FROM gaps")) == [(1, horizon - 1)]
    log = "SELECT entry, key, mod_revision FROM change_log(prefix := ?) WHERE entry <> 'hidden'"
    settings = [
        ("change", row.key, row.main) for row in thinned.model.rows if row.key.startswith(b"/config/")
    ]
    assert sorted(rows_of(ask(store, log, "/config/"))) == sorted(settings)
    assert {*settings, ("gap", None, 1)} <= set(rows_of(ask(store, log, "/")))


@pytest.mark.parametrize("limits", [BY_PREFIX, Retention(DAY)])
def test_a_query_warns_although_the_keys_that_are_left_begin_with_their_creation(
    world: World, limits: Retention
) -> None:
    world.write({b"/cache/a": b"1", b"/cache/b": b""}, {b"/cache/a": None, b"/cache/b": None}, {b"z": b""})
    world.store.retention = limits
    world.wait(2 * DAY_MS)
    world.write({b"/cache/a": b"2"})
    for world.store.retention in (limits, Retention()):
        for sql in ("FROM history_of('/cache/a')", "FROM history WHERE key_text LIKE '/cache/%'"):
            answer = ask(world.store, sql)
            assert (len(rows_of(answer)), "lacks revisions 1 to 3" in warning_of(answer)) == (1, True), sql


@pytest.mark.parametrize("dropped", ["/b/", "/etcray/semaphores/", "/a/nested/"])
def test_a_lock_depends_only_on_the_gaps_of_its_own_keys(world: World, tmp_path: Path, dropped: str) -> None:
    def answer(sql: str, parameters: list[object]) -> SimpleNamespace:
        table = table_of(ask(store, sql, *parameters))
        return SimpleNamespace(revision=store.position, arrow=lambda: table)

    story, store = Story(0), world.store
    store.append(story.model.batch(1, story.model.revision))
    spoiled = ("/a/", dropped) if dropped == "/a/nested/" else (dropped,)
    others = [row for row in shown(store) if not row["key"].startswith(tuple(map(str.encode, spoiled)))]
    kept = tuple((one, None) for one in ("/a/", "/b/", "/etcray/") if one != dropped)
    store.retention = Retention(revisions=50, prefixes=(*kept, (dropped, 36_500 * DAY)))
    settle(store)
    assert latest(store.manifest.horizons) > 50
    found = shown(store)
    assert_never_wrong(found, story)
    assert [row for row in others if row["name"] and row not in found] == []

    (place := tmp_path / "export").mkdir()
    list(Export(ExportDirectory(place), answer).run(None, None))
    sql = f"SELECT COLUMNS(*)::VARCHAR FROM (SELECT {COLUMNS} FROM locks) ORDER BY ALL"
    with exported.connect(Export(ExportDirectory(place), answer).contents()) as stock:
        assert stock.execute(f"SET TimeZone = 'UTC'; {sql}").fetchall() == rows_of(ask(store, sql))


def test_messages_are_true_of_a_prefix_that_has_the_horizon_of_other_keys(world: World) -> None:
    world.grow(random.Random(3), 40, HOUR_MS)
    world.store.retention = limits = Retention(DAY, prefixes=(("/cache/", DAY), ("/config/", None)))
    world.wait()
    ((note,),) = rows_of(
        ask(world.store, "SELECT note FROM change_log(prefix := '/cache/') WHERE entry = 'gap'")
    )
    assert note.startswith("the history of the keys outside '/config/' is complete only from revision")
    assert "/config/" not in warning_of(ask(world.store, "FROM history", readable=[(b"/cache/", b"/cache0")]))
    report = SimpleNamespace(
        retention_seconds=None,
        retention_revisions=None,
        retention_bytes=None,
        retention_prefixes=limits.prefixes,
    )
    assert retention_of(report) == "keeps /cache/ at most 1d, /config/ forever, and otherwise everything"


def test_the_revisions_of_an_import_stay_a_gap(world: World) -> None:
    world.write({IMPORT_MARKER: b""}, {b"/config/a": b""}, {IMPORT_MARKER: None}, {b"other": b""})
    imports = world.store.status().imports
    world.store.retention = Retention(DAY, prefixes=(("/config/", None),))
    world.wait(2 * DAY_MS)
    assert latest(world.store.manifest.horizons) == 5
    assert world.store.status().imports == imports != []


def test_a_restore_before_a_horizon_needs_an_older_backup_or_consent(world: World, tmp_path: Path) -> None:
    model, both, late = world.model, tmp_path / "both", tmp_path / "late"
    world.grow(random.Random(3), 30, HOUR_MS)
    back_up(world.store, both, world.now_ms)
    world.grow(random.Random(4), 30, HOUR_MS)
    world.store.retention = BY_PREFIX
    world.wait()
    horizon = latest(world.store.manifest.horizons)
    for place in (both, late):
        back_up(world.store, place, world.now_ms)
    assert [one.format for one in read_backups(both)[0]] == [1, 5]
    for revision in range(2, 25):
        time_ms = next(row.time_ms for row in model.rows if row.main == revision)
        found = find(both, Point(time_ms=time_ms), str)
        assert (found.revision, found.backup.number) == (revision, 1)
    for point in (Point(revision=horizon - 1), Point(time_ms=BEGIN_MS + 9 * HOUR_MS)):
        with pytest.raises(DataDirectoryError, match=f"'/cache/' had then. Ask for revision {horizon} or"):
            find(late, point, str)
    assert restored(late, Point(revision=horizon), tmp_path / "tables").pairs == {
        horizon: pairs_at(model, horizon)
    }

    found = find(late, Point(revision=9), str, accept_data_loss=True)
    assert "retention has dropped" in found.warnings[0]
    restore_history(found, tmp_path / "new", "cafe", world.now_ms)
    with closing(world.opened(tmp_path / "new", Retention())) as new:
        others = {pair for pair in model.pairs(9) if not pair[0].startswith(b"/cache/")}
        assert others <= pairs_of(new, "kv") <= model.pairs(9)
        assert ask(new, "FROM kv_at(8)").error_code == "retention"


def test_a_restore_to_a_time_does_not_take_an_earlier_backup_for_dropped_writes(
    world: World, tmp_path: Path
) -> None:
    place = tmp_path / "backups"
    world.write({b"/config/a": b""}, {b"/cache/a": b"0"}, {b"/config/b": b""})
    back_up(world.store, place, world.now_ms)
    world.write({b"/cache/a": b"1"}, pause_ms=HOUR_MS)
    point = Point(time_ms=world.now_ms + 1)
    world.write({b"/cache/a": b"2"}, pause_ms=HOUR_MS)
    world.store.retention = BY_PREFIX
    world.wait(2 * DAY_MS)
    back_up(world.store, place, world.now_ms)
    with pytest.raises(DataDirectoryError, match="'/cache/' had then"):
        find(place, point, str)
    assert "retention has dropped" in find(place, point, str, accept_data_loss=True).warnings[0]


@pytest.mark.parametrize("position", [10, 50])
def test_a_copy_that_continues_from_another_keeps_no_deleted_key(
    thinned: World, tmp_path: Path, position: int
) -> None:
    with closing(thinned.opened(tmp_path / "copy", BY_PREFIX)) as copy:
        copy.append(thinned.model.batch(1, position))
        offer, receiver = make_offer(thinned.store), Receiver(copy)
        after = continues(extent_in(copy), offer.extent)
        assert after == (EVERYTHING if position == 10 else position)
        receiver.take(offer, after)
        while part := receiver.wanted:
            receiver.add(read_piece(thinned.store, part, receiver.offset))
        receiver.finish()
        receiver.abort()
        assert_as_told(copy, thinned.model)
        settle(copy)
        assert all_rows(copy) == all_rows(thinned.store)


def test_rows_that_are_fetched_again_after_damage_are_dropped_again(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dropping, "HISTORY_TAIL_ROWS_MAX", 1)
    for seed in range(4):
        world.grow(random.Random(seed), 20, HOUR_MS)
        world.store.seal()
    world.store.retention = BY_PREFIX
    world.wait()
    rows = all_rows(world.store)
    (world.directory / "parts" / world.store.manifest.parts[1].name).unlink()
    world.reopen()
    assert 1 < world.store.position < latest(world.store.manifest.horizons)
    assert ask(world.store, "FROM kv").error_code == "unavailable"
    world.store.append(world.model.batch(world.store.position, world.model.revision))
    world.wait()
    assert all_rows(world.store) == rows


def test_clients_and_commands_have_the_past_of_other_prefixes(tmp_path: Path) -> None:
    def command(*words: str) -> str:
        return CliRunner().invoke(app, [*words, f"--endpoints={address}"], catch_exceptions=False).output

    with serving(tmp_path) as served:
        kv, address = served.kv, served.gateway.address
        for key in ("/cache/gone", "/cache/a", "/config/a"):
            revision = kv.put(key, "old").revision
        ((then,),) = kv.sql("SELECT max(committed_at) FROM history").fetchall()
        command("history", "export", str(tmp_path / "export"))
        kv.delete("/cache/gone")
        for key in ("/config/a", "/cache/a", "/cache/a"):
            kv.put(key, "new")
        kv.sql("SELECT 1")
        limits = HistorySpec(directory="", retention_revisions=1, retention_prefixes=(("/config/", None),))
        spec = served.cluster.store_settings(replace(served.cluster.spec, history=limits))
        served.service.control.read_settings(spec.settings_version)
        settle(served.service._opened.store)

        assert [one.text for one in kv.changes("/config/", since=0, follow=False)] == ["old", "new"]
        for prefix in ("/cache/", "/"):
            with pytest.raises(HistoryGapError, match="revisions 2 to 7"):
                list(kv.changes(prefix, since=0, follow=False))
        assert "Warning" not in command("log", "/config/a")
        assert "lacks revisions 1 to 6" in command("log", "/cache/a")
        assert "1 changed" in command("diff", then.isoformat(), "--prefix=/config/")
        assert "lacks revisions 5 to 6" in command("history", "export", str(tmp_path / "export"))
        with duckdb.connect(tmp_path / "export" / DATABASE, read_only=True) as export:
            assert export.sql("SELECT key_text FROM kv ORDER BY 1").fetchall() == [
                ("/cache/a",),
                ("/config/a",),
            ]
        for at in (revision, then):
            with pytest.raises(PreconditionError, match="missing from the history"):
                kv.plan_restore("/cache/", at=at)
            plan = kv.plan_restore("/config/", at=at)
        plan.apply()
        assert kv.get("/config/a").value == b"old"

        assert served.service.answer_peer(msgspec.msgpack.encode(ListParts())) == b"", "as 0.3 asks"
        assert served.service.answer_peer(msgspec.msgpack.encode(ListParts(knows_horizons=True)))


def test_a_waiting_feed_fails_only_if_retention_drops_one_of_its_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(change_feed, "PACE_SECONDS", 0.0)

    def write_and_drop(*keys: str) -> None:
        for key in keys:
            kv.put(key, "")
        kv.sql("SELECT 1")
        store.forget(retention=Retention(revisions=1))

    with serving(tmp_path) as served:
        kv = served.kv
        kv.put("/quiet/a", "")
        kv.sql("SELECT 1")
        store, feed = served.service._opened.store, kv.changes("/quiet/")
        assert feed.poll().key == b"/quiet/a"
        write_and_drop("busy", "busy", "busy")
        assert feed.poll(0.1 + change_feed.RETRY_SECONDS) is None
        assert feed.revision >= 4
        write_and_drop("busy", "busy", "/quiet/b")
        assert feed.poll().key == b"/quiet/b"
        write_and_drop("/quiet/b", "/quiet/b", "busy")
        with pytest.raises(HistoryGapError):
            feed.poll()


def test_the_option_adds_to_the_stored_prefixes() -> None:
    spec = changed(NEW, options_from({"history_retention_prefix": {"/a/": "1d", "/b/": "Forever"}}))
    spec = changed(spec, options_from({"history_retention_prefix": ["/c/=90s", "/a/=off"]}))
    assert spec.history.retention_prefixes == (("/b/", None), ("/c/", 90))
    assert settings_of(spec)["history-retention-prefix"] == "/b/=forever,/c/=90s"
    for wrong in ("/a/", "/a/=0", "=1d", "/a/=never", "/a/*=1d", [f"/{n}/=1d" for n in range(33)]):
        with pytest.raises(OptionsError):
            changed(spec, options_from({"history_retention_prefix": wrong}))


def test_uptime_survives_its_limit_and_a_damaged_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uptime, "SAVE_SECONDS", 0)
    (tmp_path / uptime.UPTIME).write_bytes(b"nonsense")
    for day in range(uptime.SPANS_MAX + 9):
        spans = uptime.Uptime(tmp_path).until(day * DAY_MS)
    assert (len(spans), spans[0]) == (uptime.SPANS_MAX, (0, 9 * DAY_MS))
    assert uptime.Uptime(tmp_path).until(DAY_MS) == [(0, DAY_MS), (DAY_MS, DAY_MS)]
