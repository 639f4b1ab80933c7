"""What is written in bulk must be what is read of a single change."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from etcray_storage import wire
from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.change import Change
from etcray_storage.mvcc.rows import Flush, row_of
from etcray_storage.mvcc.staged import Staged
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.types import Index, Term

from .tables_model import MEMBERSHIP

SIZES = st.sampled_from([0, 1, 127, 128, 16383, 16384])
NUMBERS = st.sampled_from([1, 127, 128, 1 << 14, 1 << 28, 1 << 35, (1 << 63) - 1])
LEASES = st.sampled_from([0, 0, 1, -1, 1 << 62, -(1 << 63)])


@st.composite
def changes(draw: st.DrawFn) -> Change:
    key, value = b"k" * (draw(SIZES) + 1), b"v" * draw(SIZES)
    create, main = sorted((draw(NUMBERS), draw(NUMBERS)))
    pair = wire.key_value(key, create, main, draw(NUMBERS), value, draw(LEASES))
    return Change(
        main, draw(st.integers(0, 1 << 30)), draw(NUMBERS), key, draw(st.sampled_from([pair, b""])), b""
    )


@given(changes().filter(lambda change: change.pair))
def test_a_stored_pair_is_read_without_protobuf(change: Change) -> None:
    kv = KeyValue.FromString(change.pair)
    numbers = [pairs.create_revision, pairs.mod_revision, pairs.version, pairs.lease]
    assert [read(change.pair) for read in numbers] == [
        kv.create_revision,
        kv.mod_revision,
        kv.version,
        kv.lease,
    ]
    assert (pairs.key(change.pair), pairs.value(change.pair)) == (kv.key, kv.value)
    assert kv.SerializeToString() == change.pair


@given(st.lists(changes(), max_size=20))
def test_columns_hold_the_rows_of_the_changes(made: list[Change]) -> None:
    staged = Staged(Flush(Index(1), Term(1), 1, -1, made, [], MEMBERSHIP))
    assert [tuple(row.values()) for row in staged.table.to_pylist()] == [tuple(row_of(c)) for c in made]
    staged.table.validate(full=True)
