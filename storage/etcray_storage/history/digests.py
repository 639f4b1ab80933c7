"""The columns of a part that hold each row's `kubernetes.digest`, for `query.changes`.

They are computed from the rows whenever a part is written. So an erased or redacted value leaves no digest,
and retention, backups and copies need no further step. The tail has none, and neither have the parts of
earlier releases: a query computes those that it needs. Earlier releases ignore these columns.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.kubernetes import MAGIC
from etcray_storage.kubernetes.digest import digest
from etcray_storage.kubernetes.kinds import KEY_ROOT

DIGEST_FORMAT: Final = {b"etcray.digests": b"1"}
"""This is in a part's metadata. Any change to `digest` needs a new number; other numbers are not read."""

DIGEST_SCHEMA: Final = pa.schema(
    [("identity", pa.binary()), ("content", pa.int64()), ("entries", pa.binary()), ("size", pa.int32())]
)
"""The fields of `Digest`, and the bytes of the value."""


def digest_columns(keys: pa.Array, values: pa.Array) -> list[pa.Array]:
    """The columns of DIGEST_SCHEMA. Rows that cannot be Kubernetes objects never reach Python."""
    may_be = compute.or_kleene(
        compute.match_substring_regex(keys, KEY_ROOT),
        compute.or_(compute.starts_with(values, MAGIC), compute.match_substring_regex(values, "apiVersion")),
    ).fill_null(False)
    columns = [pa.nulls(len(keys), kind) for kind in DIGEST_SCHEMA.types[:-1]]
    if may_be.true_count:
        found = map(digest, keys.filter(may_be).to_pylist(), values.filter(may_be).to_pylist())
        columns = [
            compute.replace_with_mask(column, may_be, pa.array(cells, column.type))
            for column, cells in zip(columns, zip(*found, strict=True), strict=True)
        ]
    return [*columns, compute.binary_length(values)]
