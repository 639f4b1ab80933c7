"""Stored digests are compared with computed ones, so the digests of one format number never change."""

from __future__ import annotations

from pathlib import Path

import pyarrow.parquet as parquet

from etcray_storage.history.digests import DIGEST_FORMAT, DIGEST_SCHEMA, digest_columns


def test_a_part_of_this_format_has_the_digests_that_are_computed_now():
    (number,) = DIGEST_FORMAT.values()
    part = parquet.read_table(Path(__file__).with_name(f"digests_format_{number.decode()}.parquet"))
    (rows,) = part.combine_chunks().to_batches()
    assert part.schema.metadata == DIGEST_FORMAT
    assert rows["content"].null_count < len(rows) / 2
    assert digest_columns(rows["key"], rows["value"]) == rows.select(DIGEST_SCHEMA.names).columns
