"""The engine: an error says what went wrong first, not what went wrong because of it."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from threading import Event

import duckdb
import pyarrow as pa
import pytest

from etcray_storage.errors import StorageFullError, StorageMemoryError
from etcray_storage.files import engine as engine_module
from etcray_storage.files.engine import Engine


@pytest.fixture
def engine() -> Iterator[Engine]:
    engine = Engine.open(None)
    engine.execute("CREATE TABLE numbers (a INTEGER CHECK (a > 0))")
    yield engine
    engine.close()


def batches_until_the_disk_is_full() -> pa.RecordBatchReader:
    schema = pa.schema([("a", pa.int32())])

    def batches() -> Iterator[pa.RecordBatch]:
        yield pa.record_batch([pa.array([1], pa.int32())], schema)
        raise OSError(errno.ENOSPC, "No space left on device")

    return pa.RecordBatchReader.from_batches(schema, batches())


def test_an_insert_that_fails_in_a_transaction_raises_its_own_error(engine: Engine) -> None:
    with pytest.raises(duckdb.ConstraintException), engine.transaction():
        engine.insert("numbers", pa.table({"a": pa.array([0], pa.int32())}))


def test_a_full_disk_in_a_transaction_is_told_as_a_full_disk(engine: Engine) -> None:
    with pytest.raises(StorageFullError), engine.transaction():
        engine.insert("numbers", batches_until_the_disk_is_full())


def test_after_an_insert_that_failed_the_next_one_works(engine: Engine) -> None:
    with pytest.raises(duckdb.ConstraintException), engine.transaction():
        engine.insert("numbers", pa.table({"a": pa.array([0], pa.int32())}))
    with engine.transaction():
        engine.insert("numbers", pa.table({"a": pa.array([7], pa.int32())}))
    assert engine.query("SELECT a FROM numbers") == [(7,)]
    assert engine.query("SELECT count(*) FROM duckdb_views() WHERE view_name = 'arrow_rows'") == [(0,)]


@pytest.mark.slow
def test_arrow_is_small_in_members_and_pandas_stays_there_for_others() -> None:
    code = """
import sys
import pyarrow as pa
from etcray_storage.files.engine import Engine, configure_arrow
configure_arrow()
engine = Engine.open(None)
engine.execute("CREATE TABLE numbers (a BIGINT)")
engine.insert("numbers", pa.table({"a": pa.array([1, 2, None])}))
assert engine.query("SELECT count(*) FROM numbers") == [(3,)]
print("pandas" in sys.modules)
print(pa.default_memory_pool().backend_name)
import pandas
print(len(pandas.DataFrame({"a": [1, 2]})))
"""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run(
        [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["False", "system", "2"]


LIMIT = "SELECT current_setting('memory_limit')"
LARGE = "SELECT repeat(i::VARCHAR, 1000000)::BLOB AS a FROM range(10, 30) t(i)"
"""40 MB."""


def test_the_limit_returns_when_the_last_write_has_ended(engine: Engine) -> None:
    other = engine.cursor()
    with engine.transaction():
        with other.writing():
            pass
        assert engine.query(LIMIT) != [("80.0 MiB",)]
    assert engine.query(LIMIT) == [("80.0 MiB",)]
    other.close()


@pytest.mark.slow
def test_no_statement_fails_for_the_limit_and_the_limit_returns(tmp_path) -> None:
    engine = Engine.open(tmp_path / "a.duckdb", 8, checkpoint_on_close=False)
    engine.execute(f"CREATE TABLE large AS {LARGE}")
    assert engine.query(LIMIT) == [("64.0 MiB",)]  # the rows of the WAL cannot be dropped
    engine.close()
    engine = Engine.open(tmp_path / "a.duckdb", 8)
    engine.execute("CHECKPOINT")
    engine.drop_cache()
    assert engine.query("SELECT count(DISTINCT a) FROM large") == [(20,)]
    assert engine.query_often("SELECT count(DISTINCT a) FROM large WHERE a > ?", [b""]) == [(20,)]
    assert sum(map(len, engine.query_batches("SELECT a FROM large"))) == 20
    assert sum(map(len, engine.stream("SELECT a FROM large", 4))) == 20
    assert engine.query(LIMIT) == [("8.0 MiB",)]
    engine.close()


class WithoutMemory:
    """A connection whose next statements fail as they do while other connections hold all memory."""

    def __init__(self, connection, failures):
        self.connection, self.failures, self.close = connection, failures, connection.close

    def execute(self, *arguments):
        if self.failures:
            self.failures -= 1
            raise duckdb.OutOfMemoryException("Out of Memory Error: failed to allocate data of size 2.0 KiB")
        return self.connection.execute(*arguments)


@pytest.mark.parametrize("failures", [1, 2, 20])
def test_a_write_begins_only_when_the_limit_is_lifted(engine, failures):
    engine._connection = WithoutMemory(engine._connection, failures)
    with engine.transaction():
        assert "PiB" in engine.query(LIMIT)[0][0]
    assert engine.query(LIMIT) == [("80.0 MiB",)]


@pytest.mark.parametrize("method", ["execute", "query"])
def test_a_statement_has_no_effect_if_the_limit_cannot_be_lifted(engine, method, monkeypatch):
    monkeypatch.setattr(engine_module, "LIFT_WAIT_SECONDS", 0)
    engine._connection = WithoutMemory(engine._connection, 1 if method == "execute" else 2)
    with pytest.raises(StorageMemoryError, match="lift the memory limit"):
        getattr(engine, method)("INSERT INTO numbers VALUES (1)")
    engine.execute("INSERT INTO numbers VALUES (2)")
    assert engine.query("SELECT a FROM numbers") == [(2,)]
    assert engine.query(LIMIT) == [("80.0 MiB",)]


@pytest.mark.long(part="costly")
def test_no_write_has_a_limit_beside_reads_that_exhaust_it(tmp_path):
    is_over = Event()

    def exhaust(reader):
        with closing(reader):
            while not is_over.is_set():
                with suppress(duckdb.OutOfMemoryException):  # `query` would raise the limit
                    reader._connection.execute("SELECT max(a) FROM large").fetchall()

    with closing(Engine.open(tmp_path / "a.duckdb", 1)) as engine, ThreadPoolExecutor(3) as pool:
        engine.execute("CREATE TABLE large AS SELECT repeat(md5(i::VARCHAR), 600) AS a FROM range(100) t(i)")
        engine.execute("CHECKPOINT")
        readers = [pool.submit(exhaust, engine.cursor()) for _ in range(3)]
        try:
            for _ in range(2_000):
                with engine.writing():
                    assert "PiB" in engine.query(LIMIT)[0][0]
        finally:
            is_over.set()
        for reader in readers:
            reader.result()


def test_a_scan_waits_for_a_long_write_only(engine: Engine, monkeypatch) -> None:
    monkeypatch.setattr(engine_module, "LONG_WRITE_SECONDS", 3_600)
    with ThreadPoolExecutor(1) as pool:
        with engine.writing():
            engine.wait_for_long_write()
            monkeypatch.setattr(engine_module, "LONG_WRITE_SECONDS", 0)
            waiting = pool.submit(engine.wait_for_long_write)
            assert not wait([waiting], timeout=0.1).done
        waiting.result()


@pytest.mark.long(part="gigabytes")
def test_a_stream_goes_on_where_a_batch_exceeds_an_arrow_array(engine: Engine) -> None:
    """As when a member loads 2,048 keys of a megabyte, or a restore sorts as many values."""
    size = "CASE WHEN i < 2048 THEN 1 ELSE 1 << 20 END"
    numbers, total = [], 0
    for batch in engine.stream(f"SELECT i, repeat('k', {size}) AS key FROM range(4096) t(i)", 2_048):
        numbers += batch["i"].to_pylist()
        total += batch["key"].buffers()[2].size
    assert numbers == list(range(4096))
    assert total >= 2**31
