"""Whose history it is, and which of its revisions and times are known."""

from __future__ import annotations

import random
from datetime import UTC, datetime

import pytest

from etcray.client import HistoryChangedError
from etcray.client.changes import ChangeCursor
from etcray_storage.history.retention import Retention
from etcray_storage.history.rows import ROWS_SCHEMA, HistoryBatch
from etcray_storage.lineage import ALL_REVISIONS, EPOCH_MS, IMPORT_MARKER, NO_TIME_MS, Lineage, first_revision
from tests.history.model import Model, ask, open_store, pairs_of, rows_of
from tests.history.test_changes import drain
from tests.storage.history.test_store import warning_of


def descendant(parent, name, revision):
    return Lineage(name, parent.restored(revision, 0, 0))


def test_relatives_share_the_revisions_before_they_parted():
    first = Lineage("a")
    child, sibling = descendant(first, "b", 50), descendant(first, "c", 70)
    grandchild = descendant(child, "d", 20)
    assert [first.shared_with(one) for one in (first, child, grandchild)] == [ALL_REVISIONS, 50, 20]
    assert child.shared_with(sibling) == sibling.shared_with(child) == 50
    assert descendant(Lineage(), "e", 9).shared_with(descendant(Lineage(), "f", 9)) == 0


def test_an_open_feed_goes_on_after_a_restore_unless_it_returned_an_undone_change(tmp_path):
    model, store = Model(), open_store(tmp_path)
    for key in (b"/a", b"/b", b"/b", b"/b"):
        model.change({key: b""})
    store.append(model.batch(1, 5))
    quiet, busy = ChangeCursor(b"/a", 0, "cafe"), ChangeCursor(b"/b", 0, "cafe")
    assert [len(list(drain(store, cursor))) for cursor in (quiet, busy)] == [1, 3]
    store.close()
    restored = descendant(Lineage("cafe"), "beef", 3)
    assert (quiet.move_to(restored), quiet.revision, quiet.move_to(restored)) == (False, 3, True)
    for cursor, lineage, shared in ((busy, restored, 3), (quiet, Lineage("other"), 0)):
        with pytest.raises(HistoryChangedError) as changed:
            cursor.move_to(lineage)
        assert changed.value.shared_revision == shared


@pytest.mark.parametrize("seed", range(20))
def test_a_feed_resumes_only_at_revisions_that_the_cluster_has_had(seed):
    choose, lineage, had = random.Random(seed), Lineage("0"), [1]
    for number in range(1, 4):
        had += range(had[-1] + 1, had[-1] + 1 + choose.randrange(5))
        had = had[: choose.randrange(len(had)) + 1]
        bump = choose.choice((0, 1, 6))
        lineage = Lineage(str(number), lineage.restored(had[-1], 0, 0, bump))
        had += [had[-1] + bump] * (bump > 0)
    for since in range(1, had[-1] + 1):
        cursor = ChangeCursor(b"", since)
        if since not in had:
            with pytest.raises(HistoryChangedError) as changed:
                cursor.move_to(lineage)
            assert changed.value.shared_revision == max(one for one in had if one < since)
            continue
        assert cursor.move_to(lineage)
        cursor._span = 2
        cursor.add([], 0, had[-1])
        assert cursor.revision in had


@pytest.mark.parametrize("seed", range(20))
def test_no_restore_issues_a_revision_again(seed):
    """Each cluster is lost, and the next begins from the last backup that any has made."""
    draw, now_ms, revision, backups = random.Random(seed), EPOCH_MS, 1, [1]
    for _ in range(30):
        own = []
        for _ in range(draw.randrange(1, 4)):
            lasted_ms = draw.choice((1, 10**3, 10**6, 10**8))
            now_ms, revision = now_ms + lasted_ms, revision + draw.randrange(100 * lasted_ms)
            own += [revision] * (draw.random() < 0.3)
        backups, issued = own or backups, revision
        wrong_ms = draw.choice((0, draw.randrange(EPOCH_MS, now_ms)))
        assert first_revision(backups[-1], wrong_ms) > backups[-1] + 10**9, "even with a wrong clock"
        revision = first_revision(backups[-1], now_ms)
        assert issued < revision < 2**53


HOUR_MS = 3_600_000


@pytest.mark.slow
@pytest.mark.parametrize("restores_by_0_3", [0, 500, 2_000])
def test_a_century_of_hourly_restores_stays_exact_in_a_float(restores_by_0_3: int) -> None:
    """Most restores are of the newest backup. Others are of any older one, and know of no later revision."""
    draw, now_ms, issued = random.Random(restores_by_0_3), EPOCH_MS, 1
    for _ in range(restores_by_0_3):
        now_ms += HOUR_MS
        issued = ((issued + 10**12 // 2) // 10**12 + 1) * 10**12 + (now_ms - EPOCH_MS) * 100
    backups = [issued]
    for _ in range(100 * 8766):
        now_ms += HOUR_MS
        is_behind_time = restores_by_0_3 <= 500 or issued < first_revision(1, now_ms)
        older = is_behind_time and draw.random() < 0.1
        first = first_revision(draw.choice(backups) if older else backups[-1], now_ms)
        assert issued < first
        issued = first + int(draw.random() * 100 * HOUR_MS)
        backups.append(issued - 1_000)
    assert issued < 2**53


@pytest.mark.parametrize(("shared", "bump"), [(5, 0), (8, 0), (5, 90), (8, 90)])
def test_a_recovery_skips_only_the_revisions_after_those_of_its_member(shared, bump):
    lineage = Lineage("b", Lineage("a").recovered(shared, 8, 0, bump))
    assert lineage.shared_with(Lineage("a")) == shared
    assert [one for one in range(1, 200) if lineage.skipping(one)] == list(range(9, 8 + bump))


@pytest.mark.slow
def test_an_import_is_a_gap_in_the_tail_in_parts_and_after_retention_cuts_it(tmp_path):
    model, store = Model(), open_store(tmp_path)
    model.change({b"before": b""})
    for number in range(3, 9):
        model.change({IMPORT_MARKER: b"%d" % number if number < 8 else None, b"copied%d" % number: b""})
    for through, gap in ((4, (3, 4)), (6, (3, 6)), (8, (3, 7))):
        store.append(model.batch(store.position, through))
        assert rows_of(ask(store, "FROM gaps")) == [gap]
        store.seal()
    store.close()
    store = open_store(tmp_path, Retention(revisions=2))
    assert [ask(store, f"FROM kv_at({at})").error_code for at in (2, 3, 7, 8)] == [
        "",
        "retention",
        "retention",
        "",
    ]
    store.forget()
    assert rows_of(ask(store, "FROM gaps")) == [(1, 7)]
    assert "lacks revisions 1 to 7" in warning_of(ask(store, "FROM history"))
    assert pairs_of(store, "kv_at(8)") == model.pairs(8)
    store.close()


@pytest.fixture(scope="module")
def with_gap(tmp_path_factory):
    """Revision N is at N seconds, and 21 to 39 are a gap."""
    model, store = Model(), open_store(tmp_path_factory.mktemp("gap"))
    for number in range(2, 61):
        model.change({b"%d" % (number % 5): b""}, pause_ms=1_000)
    store.append(model.batch(1, 20))
    base = store.begin_base(40)
    base.add(model.compacted(40))
    base.finish()
    store.append(model.batch(40, 60))
    yield store
    store.close()


@pytest.mark.parametrize(
    ("sql", "warns"),
    [
        ("FROM history WHERE mod_revision > 40", False),
        ("FROM history WHERE mod_revision >= 40", True),
        ("FROM history_of('1') h WHERE 21 > h.mod_revision AND op = 'put'", False),
        ("FROM history_with_previous WHERE mod_revision BETWEEN 5 AND 21", True),
        ("FROM history WHERE mod_revision > 40 OR op = 'put'", True),
        ("FROM history WHERE mod_revision > 40 AND key IN (SELECT key FROM history)", True),
        ("FROM kv WHERE EXISTS (FROM history WHERE kv.mod_revision > 40)", True),
        ("FROM history WHERE committed_at > now() - INTERVAL 1 DAY", False),
        ("FROM history WHERE committed_at BETWEEN '1970-01-01 00:00:02' AND '1970-01-01 00:00:19'", False),
        ("FROM history WHERE committed_at BETWEEN '1970-01-01 00:00:25' AND '1970-01-01 00:00:26'", True),
        ("FROM kv_as_of(now())", False),
        ("FROM kv_as_of('infinity')", False),
        ("FROM changes(now(), now() + INTERVAL 1 HOUR)", True),
    ],
)
def test_a_query_warns_only_if_it_may_reach_what_is_unknown(with_gap, sql, warns):
    assert bool(warning_of(ask(with_gap, sql))) == warns


def test_a_query_about_what_retention_dropped_warns(tmp_path):
    model, store = Model(), open_store(tmp_path, Retention(revisions=10))
    for _ in range(2):
        model.grow(random.Random(1), 10)
        store.append(model.batch(store.position, model.revision))
        store.seal()
    store.forget()
    assert "lacks revisions 1 to 10" in warning_of(ask(store, "FROM history WHERE mod_revision = ?", 5))
    store.close()


@pytest.mark.slow
def test_a_time_before_the_restore_of_a_snapshot_warns(with_gap, monkeypatch):
    monkeypatch.setattr(with_gap, "ancestors", Lineage().restored(2, -NO_TIME_MS, 2_000))
    before, after = (datetime.fromtimestamp(second, UTC).isoformat() for second in (1, 2))
    for sql in ("FROM kv_as_of(?)", "FROM history WHERE committed_at = ?"):
        assert "come from a snapshot" in warning_of(ask(with_gap, sql, before))
        assert warning_of(ask(with_gap, sql, after)) == ""


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_skipped_revision_has_no_state_but_an_unused_one_has(tmp_path, seed):
    choose, model, store = random.Random(seed), Model(), open_store(tmp_path)
    model.grow(choose, 5)
    last, bump = model.revision, choose.randint(10, 10**12)
    first, inside = last + bump, last + choose.randint(2, bump - 1)
    model.change({model.rows[-1].key: None, b"lost": b""})  # a restore may write rows after `last`
    store.append(model.batch(1, model.revision))
    store.append(HistoryBatch(store.position, first + 9, ROWS_SCHEMA.empty_table(), []))
    assert pairs_of(store, f"kv_at({inside})") == model.pairs(model.revision)
    store.ancestors = Lineage("a").restored(last, 0, 0, bump)
    for at in (last + 1, inside, first - 1):
        for table in (f"kv_at({at})", f"changes({at}, {first})", f"changes(2, {at})"):
            answer = ask(store, f"FROM {table} WHERE key_text = 'none'")
            assert answer.error_code == "retention"
            assert f"{at} is not known: a restore or recovery skipped from revision {last}" in (
                answer.error_message
            )
    for at in (last, first, first + 5):
        assert pairs_of(store, f"kv_at({at})") == model.pairs(at)
    assert pairs_of(store, "kv_at(revision_at(now()))") == model.pairs(first)
    assert (b"lost",) in rows_of(ask(store, f"SELECT key FROM changes({last}, {first})"))
    assert rows_of(ask(store, f"FROM history WHERE mod_revision BETWEEN 2 AND {inside}"))
    assert rows_of(ask(store, "FROM gaps")) == []
    store.close()
