"""Finds out whether a query can meet Kubernetes Secrets, and masks those that it reads.

A query over rows without Secrets gets the plain views. A part's digests tell whether it has any, and each row
of the tail is examined once.
"""

from __future__ import annotations

import os
from functools import lru_cache
from typing import Final

import pyarrow as pa
import pyarrow.compute as compute
import pyarrow.parquet as parquet

from etcray_storage.history.digests import DIGEST_FORMAT
from etcray_storage.kubernetes import object_json
from etcray_storage.kubernetes.kinds import KEY_ROOT
from etcray_storage.kubernetes.masking import is_secret, is_secret_identity, masked_object
from etcray_storage.query.engine import PythonFunction, VectorFunction
from etcray_storage.query.views.masked_columns import JSON_FUNCTION, TEST_FUNCTION

EXAMINED_PARTS_MAX: Final = 4_096
"""A worker remembers for this many parts whether they have Secrets."""

_IN_PAYLOAD: Final = rf'{KEY_ROOT}secrets/|\x02v1\x12\x06Secret|"kind"\s*:\s*"Secret"'
"""An entry of the Raft log has its keys and values as they are. This finds a Secret's key, or its kind."""


class TailSecrets:
    """Whether a tail that only grows has Secrets."""

    def __init__(self) -> None:
        self._examined = 0
        self._has_any = False

    def are_in(self, tail: pa.Table) -> bool:
        if not self._has_any and len(tail) > self._examined:
            new = tail.select(["key", "value"]).slice(self._examined)
            may_be = compute.or_kleene(
                compute.match_substring_regex(new["key"], "/secrets/"),
                compute.match_substring_regex(new["value"], "Secret"),
            )
            self._has_any = any(
                is_secret(new["key"][at].as_py(), new["value"][at].as_py())
                for at in compute.indices_nonzero(may_be.combine_chunks()).to_pylist()
            )
            self._examined = len(tail)
        return self._has_any


class Masks:
    """The masks of one query."""

    def __init__(self, tail: pa.Table, tail_secrets: TailSecrets) -> None:
        self._tail = tail
        self._tail_secrets = tail_secrets
        self.are_used = False
        """Whether the query has read a masked value."""

    def are_needed(self, parts: list[str]) -> bool:
        """Raises the errors of Arrow if a part cannot be read."""
        return self._tail_secrets.are_in(self._tail) or any(
            _may_have_secrets(path, os.stat(path).st_mtime_ns) for path in parts
        )

    def functions(self) -> dict[str, PythonFunction | VectorFunction]:
        """The SQL functions of `masked_columns`."""
        return {
            TEST_FUNCTION: VectorFunction(self._applies, ("BLOB", "BLOB"), "BOOLEAN"),
            JSON_FUNCTION: (_masked_json, ("BLOB", "BIGINT", "BLOB", "VARCHAR")),
        }

    def _applies(self, keys: pa.ChunkedArray, values: pa.ChunkedArray) -> pa.Array:
        found = [is_secret(key.as_py(), value.as_py()) for key, value in zip(keys, values, strict=True)]
        self.are_used |= any(found)
        return pa.array(found, pa.bool_())

    def of_log(self, entries: pa.Table) -> pa.Table:
        """The entries of a Raft log, without the payloads that may have a Secret."""
        has_secret = compute.match_substring_regex(entries["payload"], _IN_PAYLOAD)
        self.are_used |= bool(compute.any(has_secret).as_py())
        place = entries.schema.get_field_index("payload")
        payloads = compute.if_else(has_secret, None, entries["payload"])
        return entries.set_column(place, entries.schema.field(place), payloads)


def _masked_json(value: bytes, revision: int, other: bytes | None, if_changed: str) -> str | None:
    decoded = object_json(value, revision)
    return masked_object(decoded.encode() if decoded else value, other, if_changed)


@lru_cache(EXAMINED_PARTS_MAX)
def _may_have_secrets(path: str, _modified: int) -> bool:
    """A part without digests may have some."""
    with parquet.ParquetFile(path, pre_buffer=False) as file:
        if not DIGEST_FORMAT.items() <= (file.metadata.metadata or {}).items():
            return True
        identities = file.read(["identity"], use_threads=False)["identity"]
    return any(map(is_secret_identity, identities.unique().to_pylist()))
