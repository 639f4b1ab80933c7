"""Results as Arrow tables, and back. Part of format 5 of jobs.

A result is a row. If the schema is a struct, each of its fields is a column; otherwise there is the one
column `result`.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa

from etcray.client import CodecError
from etcray.client.objects import codecs, pickling
from etcray.maps import encoding, records
from etcray.maps.identity.fingerprints import ITEM_DIGEST_BYTES
from etcray.maps.tables import json_cells, schemas, values
from etcray.maps.tables.json_cells import Encoded
from etcray.maps.tables.schemas import ENCODED, NULL, Type
from etcray_storage.errors import Code
from etcray_storage.protocol.limits import MIB

INDEX_COLUMN: Final = "item_index"
KEY_COLUMN: Final = "item_key"
RESULT_COLUMN: Final = "result"
RESULT_BYTES_MAX: Final = 1_024 * MIB
"""A page of Parquet, and a column of Arrow, holds less than 2 GiB."""
ROWS_PER_DECODE: Final = 1_000

_ARROW_TYPES: Final[dict[str, Callable[[str], Any]]] = {
    **dict.fromkeys(("str", "json"), lambda _: pa.string()),
    **dict.fromkeys(("bytes", "pickle"), lambda _: pa.binary()),
    "null": lambda _: pa.null(),
    "bool": lambda _: pa.bool_(),
    "number": lambda dtype: pa.type_for_alias(dtype[1:]),
    "decimal": lambda places: pa.decimal128(schemas.DIGITS_MAX, int(places)),
    "date": lambda _: pa.date32(),
    "time": pa.time64,
    "timestamp": pa.timestamp,
    "utc": lambda unit: pa.timestamp(unit, "UTC"),
    "duration": pa.duration,
}


class Rows(NamedTuple):
    schema: Type
    table: Any
    """The items' indexes or keys, the results' columns, and then two that only etcray reads: each result's
    own type, and the hash of its item."""
    classes: Mapping[str, bytes]
    """The class definitions that pickles in the table may refer to."""

    def take(self, positions: Any) -> Rows:
        return self._replace(table=self.table.take(pa.array(positions, pa.int64())))


def _has_columns(schema: Type) -> bool:
    return bool(schema.names) and {INDEX_COLUMN, KEY_COLUMN}.isdisjoint(map(str.casefold, schema.names))


# --- results to rows ----------------------------------------------------------------------------


class Builder:
    """Collects results, and widens `schema` for them. Adds the classes that pickles need to `classes`."""

    def __init__(self, codec: codecs.Codec, classes: dict[str, bytes], schema: Type) -> None:
        self.schema = schema
        self._codec: codecs.Codec = codec
        self._classes = classes
        self._converter = values.Converter(codec, classes)
        self._types: dict[Type, int] = {}
        self._rows: list[tuple[bytes, bytes | None, Type, Any]] = []

    def add(self, item_id: bytes, digest: bytes | None, value: Any) -> int:
        """An item with a key has no `digest`. Returns about the result's bytes. Raises CodecError, and is
        unchanged then."""
        try:
            kind, plain = self._converter.result(value)
        except Exception as error:  # a MisfitError, or whatever the value's own methods raise
            advice = 'convert it, or use codec="pickle", with on_change="keep" for the results so far'
            raise CodecError(Code.INVALID_ARGUMENT, f"{error}: {advice}") from None
        if (size := len(item_id) + self._converter.size) > RESULT_BYTES_MAX:
            raise CodecError(
                Code.INVALID_ARGUMENT,
                f"the result is {size:,} bytes, and the limit is {RESULT_BYTES_MAX:,}: write it to a file, "
                "and return the path",
            )
        self._rows.append((item_id, digest, kind, plain))
        if kind not in self._types:
            self._types[kind] = len(self._types)
            self.schema = schemas.widened(self.schema, schemas.as_column(kind))
        return size

    def _fitted(self, kind: Type, column: Type, plain: Any) -> Any:
        """The plain value as a wider column holds it, which may be as JSON text, as a pickle, or as NULL."""
        if plain is None or type(plain) is Encoded or kind == column:
            return plain
        if kind.is_missing:
            return plain if "f" in column.unit else None
        if column.kind == "json":
            return json_cells.encode(kind, plain)
        if column.kind == "pickle":
            return self._pickled(kind, plain)
        return self._with_fitted_parts(kind, column, plain) if kind.items else plain

    def _with_fitted_parts(self, kind: Type, column: Type, plain: Any) -> Any:
        item = column.items[0]
        if kind.kind == "struct":
            wider = column.fields if column.names else {}
            return {
                name: self._fitted(own, wider.get(name, item), plain.get(name))
                for name, own in kind.fields.items()
            }
        if kind.kind == "map":
            return {name: self._fitted(own, item, plain[name]) for own, name in kind.with_types(plain)}
        if hasattr(plain, "shape"):
            return plain
        return [self._fitted(own, item, one) for own, one in kind.with_types(plain)]

    def _pickled(self, kind: Type, plain: Any) -> Encoded:
        return Encoded(encoding.encode(self._restored(kind, plain), "pickle", self._classes))

    def _restored(self, kind: Type, plain: Any) -> Any:
        loads = pickling.Loader(self._classes.__getitem__).loads
        return values.restored(kind, plain, lambda data: codecs.decode(data, self._codec, b"result", loads))

    def rebuilt(self, rows: Rows) -> Iterator[Rows]:
        """Convert rows whose columns are wider than `schema`. Raises CodecError."""
        self._classes.update(rows.classes)
        # A result from before a change of the codec must not become a pickle.
        converters = values.Converter("json", self._classes), self._converter
        for batch, kinds, plains in _batches(rows):
            digests = batch.columns[-1].to_pylist()
            for item_id, digest, kind, plain in zip(ids_of(batch[0]), digests, kinds, plains, strict=True):
                self._converter = converters[schemas.has_pickle(kind)]
                self.add(item_id, digest, self._restored(kind, plain))
            self._converter = converters[1]
            if taken := self.take():
                yield taken

    def _table(self, ids: Any, kinds: Iterable[Type], plains: Iterable[Any], last: Sequence[Any]) -> Any:
        schema = self.schema
        column = _column(schema, list(map(self._fitted, kinds, itertools.repeat(schema), plains)))
        names, arrays = (
            (schema.names, column.flatten()) if _has_columns(schema) else ([RESULT_COLUMN], [column])
        )
        first = INDEX_COLUMN if pa.types.is_integer(ids.type) else KEY_COLUMN
        return pa.table([ids, *arrays, *last], [first, *names, "\ttype", "\tdigest"])

    def take(self) -> Rows | None:
        """The results that were added since the last call."""
        if not self._rows:
            return None
        ids, digests, kinds, plains = zip(*self._rows, strict=True)
        numbers = pa.array(map(self._types.__getitem__, kinds), pa.int32())
        types = pa.DictionaryArray.from_arrays(numbers, list(map(msgspec.msgpack.encode, self._types)))
        self._rows, self._types = [], {}
        first = pa.array(ids, pa.string()) if digests[0] is None else pa.array(map(int, ids), pa.int64())
        last = types, pa.array(digests, pa.binary(ITEM_DIGEST_BYTES))
        return Rows(self.schema, self._table(first, kinds, plains, last), self._classes)

    def joined(self, parts: Iterable[Rows]) -> Rows:
        """The rows in one table of `schema`, which must hold them all."""
        tables = []
        for rows in parts:
            self._classes.update(rows.classes)
            if schemas.stored_as(rows.schema) == schemas.stored_as(self.schema):
                tables.append(rows.table)
            else:
                tables += (
                    self._table(one[0], kinds, plains, one.columns[-2:])
                    for one, kinds, plains in _batches(rows)
                )
        return Rows(self.schema, pa.concat_tables(tables), self._classes)


def _column(kind: Type, plains: Sequence[Any]) -> Any:
    if kind.kind in _ARROW_TYPES:
        arrow = _ARROW_TYPES[kind.kind](kind.unit)
        return pa.array([one and one // 1_000 for one in plains] if kind.unit == "us" else plains, arrow)
    is_null = pa.array([one is None for one in plains], pa.bool_())
    if kind.names:
        fields = [
            _column(own, [one.get(name) if one else None for one in plains])
            for name, own in kind.fields.items()
        ]
        return pa.StructArray.from_arrays(fields, kind.names, mask=is_null)
    present = [one for one in plains if one is not None]
    if _is_numbers(kind) and all(hasattr(one, "shape") for one in present) and present:
        return _array_column(plains, present, is_null)
    ends = itertools.accumulate((0 if one is None else len(one) for one in plains), initial=0)
    offsets, item = pa.array(ends, pa.int32()), kind.items[0] if kind.items else NULL
    if kind.kind == "list":
        elements = [each for one in present for each in (one.tolist() if hasattr(one, "shape") else one)]
        return pa.ListArray.from_arrays(offsets, _column(item, elements), mask=is_null)
    keys = pa.array([name for one in present for name in one], pa.string())
    elements = [each for one in present for each in one.values()]
    return pa.MapArray.from_arrays(offsets, keys, _column(item, elements), mask=is_null)


def _is_numbers(kind: Type) -> bool:
    """Whether all values are arrays or tensors of numbers, with one dtype."""
    return kind.kind == "list" and kind.origin is not None and kind.origin[1] in values.NUMBERS


def _array_column(plains: Sequence[Any], present: Sequence[Any], is_null: Any) -> Any:
    import numpy

    column, depth = pa.array(numpy.concatenate(present, axis=None)), present[0].ndim
    sizes = numpy.array([(0,) * depth if one is None else one.shape for one in plains], "int64")
    for level in reversed(range(depth)):
        lengths: Any = numpy.repeat(sizes[:, level], sizes[:, :level].prod(axis=1))
        offsets = pa.array(numpy.concatenate([[0], lengths.cumsum()]), pa.int32())
        column = pa.ListArray.from_arrays(offsets, column, mask=None if level else is_null)
    return column


def serialized(table: Any, compression: str | None = None) -> bytes:
    """For `pyarrow.ipc.open_stream`. Ray would import Ray Data to send a table."""
    sink = pa.BufferOutputStream()
    options = pa.ipc.IpcWriteOptions(compression=compression, use_threads=False)
    with pa.ipc.new_stream(sink, table.schema, options=options) as writer:
        writer.write_table(table)
    return bytes(sink.getvalue())


# --- rows to results ----------------------------------------------------------------------------


def ids_of(column: Any) -> list[bytes]:
    if pa.types.is_integer(column.type):
        return list(map(records.index_id, column.to_pylist()))
    keys: list[bytes] = column.cast(pa.binary()).to_pylist()
    return keys


def results_of(rows: Rows, decoder: encoding.Decoder) -> Iterator[tuple[bytes, Any]]:
    """Yield each row's id and result."""
    decoder.classes.update(rows.classes)
    for batch, kinds, plains in _batches(rows):
        for item_id, kind, plain in zip(ids_of(batch[0]), kinds, plains, strict=True):
            yield item_id, values.restored(kind, plain, partial(decoder.decode, item_id))


def _batches(rows: Rows) -> Iterator[tuple[Any, list[Type], list[Any]]]:
    """Yield some rows at a time, with their own types and their plain values."""
    for batch in rows.table.to_batches(ROWS_PER_DECODE):
        *_, types, _ = arrays = batch.columns
        numbers = types.indices.to_pylist()
        known = {at: msgspec.msgpack.decode(types.dictionary[at].as_py(), type=Type) for at in set(numbers)}
        column = (
            pa.StructArray.from_arrays(arrays[1:-2], rows.schema.names)
            if _has_columns(rows.schema)
            else arrays[1]
        )
        yield batch, [known[at] for at in numbers], plains_of(rows.schema, column)


def plains_of(kind: Type, column: Any) -> list[Any]:
    found: Iterable[Any]
    if kind.kind in ENCODED:
        return [one and Encoded(one) for one in column.cast(pa.binary()).to_pylist()]
    if kind.kind == "date" or kind.unit in ("us", "ns"):
        counts = column.cast(pa.int32() if kind.kind == "date" else pa.int64()).to_pylist()
        return [one and one * (1_000 if kind.unit == "us" else 1) for one in counts]
    if kind.kind in _ARROW_TYPES:
        return list(column.to_pylist())
    if kind.names:
        fields = zip(*map(plains_of, kind.items, column.flatten()), strict=True)
        found = (
            {name: one for name, one in zip(kind.names, row, strict=True) if one is not None}
            for row in fields
        )
    elif _is_numbers(kind):
        found = _arrays(column)
    else:
        offsets = column.offsets.to_pylist()
        inner, item = column.values[offsets[0] : offsets[-1]], kind.items[0] if kind.items else NULL
        spans = [slice(start - offsets[0], end - offsets[0]) for start, end in itertools.pairwise(offsets)]
        if kind.kind == "list":
            found = map(plains_of(item, inner).__getitem__, spans)
        else:
            pairs = list(zip(inner.field(0).to_pylist(), plains_of(item, inner.field(1)), strict=True))
            found = (dict(pairs[span]) for span in spans)
    return [
        one if is_valid else None for one, is_valid in zip(found, column.is_valid().to_pylist(), strict=True)
    ]


def _arrays(column: Any) -> Iterator[Any]:
    """Yield each value as a copied array, so that one result does not keep a whole file in memory."""
    count, levels = len(column), []
    while pa.types.is_list(column.type):
        offsets = column.offsets.to_numpy()
        levels.append((offsets - offsets[0]).item)
        column = column.values[offsets[0] : offsets[-1]]
    elements = column.to_numpy(zero_copy_only=False)
    for row in range(count):
        start, end, shape = row, row + 1, []
        for offset in levels:
            shape.append((offset(end) - offset(start)) // max(end - start, 1))
            start, end = offset(start), offset(end)
        yield elements[start:end].reshape(shape).copy()
