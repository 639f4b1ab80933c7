"""The store knows what a compaction would free, also after a restart."""

import random

import pytest

from etcray_storage.mvcc.columns import ROW_BYTES
from etcray_storage.mvcc.memory.freeable import MARK_BYTES
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.mvcc.rows import RevisionRow
from tests.storage.tables_model import loaded


def written(seed):
    """A store, its rows, and the bytes that each revision has made freeable."""
    rng, store = random.Random(seed), Store(None)
    rows, current, freed = [], {}, {}
    for _ in range(2_000):
        key, main = b"key%d" % rng.randrange(50), store.revision + 1
        before = current.pop(key, None)
        freed[main] = ROW_BYTES + len(key) + len(before.value) if before else 0
        store.begin(0)
        if before and rng.random() < 0.3:
            store.delete(key, b"")
            freed[main] += ROW_BYTES + len(key)
            rows.append(RevisionRow(main, 0, key, b"", 0, 0, 0, True, 0, ""))
        else:
            value = bytes(rng.choice([0, 100, 3_000]))
            store.put(key, value, 0)
            life = (before.create_revision, before.version + 1) if before else (main, 1)
            rows.append(row := RevisionRow(main, 0, key, value, *life, 0, False, 0, ""))
            current[key] = row
        store.end()
        store.end_entry()
    return store, rows, freed, sum(ROW_BYTES + len(key) + len(row.value) for key, row in current.items())


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_the_chosen_compaction_frees_what_was_asked_for_and_no_more(seed, is_restored):
    store, rows, freed, current_bytes = written(seed)
    if is_restored:
        store = Store(None)
        store.restore(rows[-1].main, -1, [loaded(rows)])
    assert store.current_bytes == pytest.approx(current_bytes, rel=0.01)
    assert store.freeable.stored == pytest.approx(sum(freed.values()), rel=0.01)
    for kept in (1_000_000, 500_000, 100_000, 0):
        store.compact(store.freeable.revision_leaving(kept, store.freeable.memory))
        left = sum(size for main, size in freed.items() if main > store.compact_revision)
        assert left == pytest.approx(kept, abs=2 * MARK_BYTES)
        assert store.freeable.stored == pytest.approx(left, abs=2 * MARK_BYTES)
