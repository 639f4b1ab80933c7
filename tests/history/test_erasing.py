"""Erasure and redaction in the store: the requested values go from every file, also after a crash."""

import json
import random

import pytest

from etcray_storage.errors import StorageCorruptError, StorageFullError
from etcray_storage.history import parts
from etcray_storage.history import store as store_module
from etcray_storage.history.erasing import adopt, due, erase_due, request_erasure, revision_at
from etcray_storage.history.retention import Retention
from etcray_storage.protocol import control
from etcray_storage.protocol.control import NO_LIMIT
from tests.history.model import Model, all_rows, expected_rows, open_store
from tests.history.searching import files_with, secret
from tests.storage.history.test_store_crash import StoreImages

OLD, OLDER, CURRENT = secret("old"), secret("older"), secret("current")


def request(store, key, *, is_prefix=False, before=NO_LIMIT):
    return request_erasure(store, key, is_prefix=is_prefix, before=before, requested_by="ann", now_ms=0)


def erase(store, key, **options):
    request(store, key, **options)
    erase_due(store)
    return store.manifest.erasures[-1]


def fill(store, model, seals=()):
    for through in (*seals, model.revision):
        store.append(model.batch(store.position, through))
        if through in seals:
            store.seal()


def rotated(directory):
    """A secret in each of two parts, and its current value in the tail."""
    model = Model()
    for value in (OLDER, OLD, CURRENT):
        model.change({b"/s/a": value, b"/other": b"public"})
    store = open_store(directory)
    fill(store, model, (2, 3))
    return store, model


def erased_rows(rows, is_gone):
    return [row._replace(value=None) if not row.tombstone and is_gone(row) else row for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_exactly_the_past_values_in_the_range_are_removed(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_ROWS", 7)
    rng, model, store = random.Random(seed), Model(), open_store(tmp_path)
    model.grow(rng, 80)
    fill(store, model, (20, 45, 70))
    rows = model.rows
    current = {(row.key, row.main) for row in model.state(model.revision).values()}
    for key, is_prefix in rng.sample([(b"/a", False), (b"/a", True), (b"/b/x/", True), (b"\xff", True)], 3):
        before = rng.choice([NO_LIMIT, rng.randrange(2, 81)])

        def is_gone(row, key=key, is_prefix=is_prefix, before=before):
            matches = row.key.startswith(key) if is_prefix else row.key == key
            return matches and row.main < before and (row.key, row.main) not in current

        earlier, rows = rows, erased_rows(rows, is_gone)
        done = erase(store, key, is_prefix=is_prefix, before=before)
        assert all_rows(store) == expected_rows(rows)
        assert (done.state, done.values) == ("done", sum(a != b for a, b in zip(earlier, rows, strict=True)))
    assert store.verify() == []
    store.close()


def test_no_file_holds_an_erased_value_once_its_last_reader_has_ended(tmp_path):
    store, _ = rotated(tmp_path)
    (holder,) = files_with(OLDER, tmp_path)
    assert OLDER not in (tmp_path / holder).read_bytes(), "only decoding finds it"
    reader = store.snapshot()
    erase(store, b"/s/a")
    assert files_with(OLDER, tmp_path) == [holder]
    assert len(store.replaced_parts) == 2
    reader.release()
    assert files_with(OLDER, tmp_path) == files_with(OLD, tmp_path) == store.replaced_parts == []
    assert files_with(CURRENT, tmp_path)
    store.close()


def test_a_value_that_retention_has_written_again_is_erased(tmp_path):
    store, _ = rotated(tmp_path)
    store.forget(retention=Retention(revisions=1))
    assert len(files_with(OLD, tmp_path)) == 1
    erase(store, b"/s/a")
    assert files_with(OLD, tmp_path) == []
    assert store.manifest.parts[0].base
    store.close()


@pytest.mark.slow
def test_a_recorded_erasure_is_finished_after_a_crash_at_any_step(tmp_path, monkeypatch):
    store, model = rotated(tmp_path / "live")
    model.change({b"/s/a": None})
    fill(store, model)
    request(store, b"/s/", is_prefix=True)
    images = StoreImages(tmp_path / "live", tmp_path)
    with monkeypatch.context() as patched:
        images.before_all(patched)
        erase_due(store)
    images.take()
    store.close()
    assert len(images.taken) > 30
    expected = expected_rows(erased_rows(model.rows, lambda row: row.key == b"/s/a"))
    for image in images.taken:
        again = open_store(image)
        assert again.is_erasing or files_with(b"canary", image) == []
        erase_due(again)
        assert (all_rows(again), again.damage, again.is_erasing) == (expected, [], False), image
        assert [one.values for one in again.manifest.erasures] == [3], image
        assert files_with(b"canary", image) == [], image
        again.close()


@pytest.mark.parametrize("cause", ["cleared", "damaged"])
def test_an_erasure_is_repeated_when_the_members_send_its_rows_again(tmp_path, cause):
    store, model = rotated(tmp_path)
    erase(store, b"/s/a")
    if cause == "cleared":
        store.clear()
    else:
        store.close()
        (tmp_path / "parts" / store.manifest.parts[0].name).unlink()
        store = open_store(tmp_path)
    assert store.is_erasing
    assert due(store) == [], "which values were current is not known yet"
    fill(store, model)
    erase_due(store)
    assert [(one.state, one.values) for one in store.manifest.erasures] == [("done", 2)]
    assert files_with(OLD, tmp_path) == []
    assert files_with(CURRENT, tmp_path)
    store.close()


def test_a_full_disk_leaves_the_erasure_pending_and_no_extra_file(tmp_path, monkeypatch):
    store, _ = rotated(tmp_path)
    request(store, b"/s/a")
    files = sorted(tmp_path.rglob("*"))

    def fail(*_):
        raise StorageFullError("no space")

    with monkeypatch.context() as patched:
        patched.setattr(store_module, "write_manifest", fail)
        with pytest.raises(StorageFullError):
            erase_due(store)
    assert (store.is_erasing, sorted(tmp_path.rglob("*"))) == (True, files)
    erase_due(store)
    assert files_with(OLD, tmp_path) == []
    store.close()


def test_a_damaged_part_is_not_rewritten_with_a_valid_checksum(tmp_path, monkeypatch):
    store, _ = rotated(tmp_path)
    monkeypatch.setattr(parts, "checksum", lambda path: 0)
    with pytest.raises(StorageCorruptError, match="checksum"):
        erase(store, b"/s/a")
    store.close()


def test_redaction_removes_stored_values_and_never_stores_new_ones_until_it_is_turned_off(tmp_path):
    store, model = rotated(tmp_path)
    adopt(store, (), [b"/s/"], 0)
    assert store.is_erasing
    erase_due(store)
    model.change({b"/s/b": secret("new"), b"/t": b"public"})
    model.change({b"/s/a": None})
    fill(store, model)
    assert files_with(b"canary", tmp_path) == []
    adopt(store, (), [], 0)
    model.change({b"/s/b": b"public"})
    expected = expected_rows(erased_rows(model.rows, lambda row: b"canary" in row.value))
    fill(store, model)
    assert all_rows(store) == expected
    store.clear()
    fill(store, model)
    assert all_rows(store) == expected, "also when the rows are fetched again"
    store.close()


def test_a_time_is_the_first_revision_at_or_after_it(tmp_path):
    store, model = rotated(tmp_path)
    snapshot = store.snapshot()
    for row in model.rows:
        assert revision_at(snapshot, row.time_ms, model.time_ms) == row.main
        assert revision_at(snapshot, row.time_ms + 1, model.time_ms) == row.main + 1
    store.close()


def test_the_format_changes_only_with_the_first_erasure(tmp_path):
    def stored_format():
        return json.loads((tmp_path / "manifest.json").read_text().rstrip().rpartition("\n")[0])["format"]

    store, _ = rotated(tmp_path)
    assert stored_format() == 1
    erase(store, b"/s/a")
    assert stored_format() == 2
    store.close()


def test_the_oldest_finished_erasures_are_forgotten_but_no_redaction(tmp_path, monkeypatch):
    monkeypatch.setattr(control, "ERASURES_MAX", 2)
    store, _ = rotated(tmp_path)
    adopt(store, (), [b"/r/"], 0)
    for key in (b"a", b"b", b"c"):
        erase(store, key)
    assert [one.key for one in store.manifest.erasures] == [b"/r/", b"b", b"c"]
    store.close()
