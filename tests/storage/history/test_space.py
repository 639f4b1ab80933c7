"""The estimate of the space by prefix: near the true sizes, at a cost that does not grow with the history."""

import random

import pyarrow.parquet as parquet
import pytest

from etcray_storage.errors import StorageCorruptError
from etcray_storage.history import space
from tests.history.model import Model, open_store


@pytest.fixture
def store(tmp_path):
    store = open_store(tmp_path)
    yield store
    store.close()


def estimate(store):
    snapshot = store.snapshot()
    try:
        return space.space_by_prefix(snapshot)
    finally:
        snapshot.release()


def shares_in(store):
    found = estimate(store)
    return {prefix: size / sum(size for _, size in found) for prefix, size in found}


def write(store, model, changes):
    model.change(changes)
    store.append(model.batch(model.revision - 1, model.revision))


@pytest.mark.parametrize("seed", range(3))
def test_the_shares_are_near_the_true_ones(store, seed):
    rng, model = random.Random(seed), Model()
    shares = {b"/cache/": 0.45, b"/registry/events/": 0.25, b"/registry/": 0.07, b"jobs/": 0.15, b"": 0.08}
    for number in range(4):
        changes = {}
        for prefix, share in shares.items():
            for key in range(count := rng.randrange(40, 80)):
                name = prefix + (b"%d/x" if prefix else b"/%d") % key
                changes[name] = rng.randbytes(int(200_000 * share / count))
        write(store, model, changes)
        if number < 3:
            store.seal()
    assert shares_in(store) == pytest.approx(shares, abs=0.03)
    assert list(shares_in(store)) == [b"/cache/", b"/registry/events/", b"jobs/", b"/registry/", b""]
    assert sum(size for _, size in estimate(store)) == pytest.approx(800_000, rel=0.2)


def test_values_count_as_they_are_compressed(store):
    rng, model = random.Random(0), Model()
    for changes in ({b"/zeros/a": bytes(2_000_000)}, {b"/noise/a": rng.randbytes(200_000)}):
        write(store, model, changes)
        store.seal()
    assert shares_in(store)[b"/noise/"] > 0.9


def test_many_parts_and_prefixes_give_few_reads_and_lines(store, monkeypatch):
    model, reads, read = Model(), [], parquet.ParquetFile.read_row_group
    for number in range(12):
        write(store, model, {b"/%d-%d/k" % (number, other): b"v" for other in range(5)})
        store.seal()
    monkeypatch.setattr(space, "PROBES", 4)
    monkeypatch.setattr(
        parquet.ParquetFile, "read_row_group", lambda *given, **more: reads.append(1) or read(*given, **more)
    )
    assert (len(estimate(store)), len(reads)) == (space.PREFIXES_MAX + 1, 4)


def test_an_empty_history_has_no_prefixes_and_a_damaged_part_is_named(store):
    assert estimate(store) == []
    write(store, Model(), {b"/a/b": b"v"})
    store.seal()
    (part,) = store.directory.glob("parts/*.parquet")
    part.chmod(0o600)
    part.write_bytes(b"damaged")
    with pytest.raises(StorageCorruptError, match=part.name):
        estimate(store)
