"""Keeping the newest row of each key, out of any number of parts, and in little memory."""

from __future__ import annotations

import random
from pathlib import Path

import pyarrow as pa
import pytest

from etcray_storage.history import merge, parts
from etcray_storage.history.manifest import PARTS
from etcray_storage.history.merge import KEYS_SCHEMA, newest_rows, sorted_by_key, write_keys
from etcray_storage.history.parts import write_part
from tests.history.model import Model, rows_table


@pytest.mark.parametrize("seed", range(5))
def test_it_finds_the_newest_row_of_each_key_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(merge, "HISTORY_PIECE_BYTES", 1)
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_ROWS", 3)
    (tmp_path / PARTS).mkdir()
    choose, model = random.Random(seed), Model()
    paths = []
    for number in range(choose.randint(1, 6)):
        before = model.revision
        model.grow(choose, choose.choice([1, 2, 40]))
        rows = sorted_by_key([model.table(before, model.revision)])
        assert write_part([rows], tmp_path, f"{number}", before + 1, model.revision) is not None
        paths.append(tmp_path / PARTS / f"{number}")
    newest = {row.key: row for row in model.rows}
    wanted = rows_table([newest[key] for key in sorted(newest)])
    assert pa.concat_tables(newest_rows(paths)).equals(wanted)
    assert pa.concat_tables(newest_rows(paths, KEYS_SCHEMA)).equals(wanted.select(KEYS_SCHEMA.names))
    write_keys(tmp_path / "keys", newest_rows(paths, KEYS_SCHEMA))
    assert pa.concat_tables(newest_rows([tmp_path / "keys"], KEYS_SCHEMA)).num_rows == len(newest)


def test_row_groups_are_small_in_rows_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_ROWS", 10)
    monkeypatch.setattr(parts, "HISTORY_ROW_GROUP_BYTES", 100)
    sizes = [1] * 25 + [40] * 5 + [500] + [1] * 3
    rows = rows_table([(n, 0, b"k", b"x" * size, 1, 1, 0, False, 1, "") for n, size in enumerate(sizes)])
    for step in (1, 7, len(sizes)):
        groups = list(parts.in_groups(rows.slice(start, step) for start in range(0, len(sizes), step)))
        assert pa.Table.from_batches(groups).equals(rows)
        for group in groups:
            values = [len(value) for value in group["value"].to_pylist()]
            assert len(values) <= 10
            assert sum(values) <= 100 or len(values) == 1
        assert len(groups) <= 9
