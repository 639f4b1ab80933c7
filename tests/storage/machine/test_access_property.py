"""Decisions against a naive model, which looks at each permission for each key that could matter."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray_storage import errors
from etcray_storage.machine.key_set import KeySet
from etcray_storage.proto.auth_pb2 import Permission
from etcray_storage.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from tests.storage.auth_driver import READ, READWRITE, WRITE, AuthDriver
from tests.storage.machine.test_machine_property import deletes, keeping_puts, puts, ranges, transactions
from tests.storage.model import covers

_KEYS = st.text("ab", min_size=1, max_size=3).map(str.encode) | st.sampled_from([b"\0", b"a\0", b"\xff"])
_ENDS = _KEYS | st.sampled_from([b"", b"", b"\0"])
_RANGES = st.lists(st.tuples(_KEYS, _ENDS), max_size=6)
_PERMISSIONS = st.lists(
    st.tuples(
        st.sampled_from([READ, WRITE, READWRITE]),
        st.sampled_from([b"\0", b"a", b"ab", b"b", b"c"]),
        st.sampled_from([b"", b"\0", b"\0", b"b", b"c", b"d"]),
    ).filter(lambda permission: permission[2] in (b"", b"\0") or permission[1] < permission[2]),
    max_size=5,
)


def _is_covered(ranges: list[tuple[bytes, bytes]], key: bytes, range_end: bytes) -> bool:
    """A range is inside if its first key is, and each of its keys at which one of the ranges has ended."""
    ends = [end or start + b"\0" for start, end in ranges if end != b"\0"]
    inside = [key] + [end for end in ends if end > key and covers(key, range_end, end)]
    return all(any(covers(*each, name) for each in ranges) for name in inside)


def _needs(request: Message) -> Iterator[tuple[Permission.Type, bytes, bytes]]:
    """What somebody must be allowed for a request, but for leases."""
    match request:
        case RangeRequest():
            yield READ, request.key, request.range_end
        case PutRequest():
            yield WRITE, request.key, b""
            if request.prev_kv:
                yield READ, request.key, b""
        case DeleteRangeRequest():
            yield WRITE, request.key, request.range_end
            if request.prev_kv:
                yield READ, request.key, request.range_end
        case TxnRequest():
            for compare in request.compare:
                yield READ, compare.key, compare.range_end
            for op in [*request.success, *request.failure]:
                yield from _needs(getattr(op, op.WhichOneof("request") or ""))


@given(_RANGES, _KEYS, _ENDS)
def test_a_range_is_held_if_all_of_its_keys_are(
    ranges: list[tuple[bytes, bytes]], key: bytes, range_end: bytes
) -> None:
    assert KeySet(ranges).holds(key, range_end) == _is_covered(ranges, key, range_end)


@given(_RANGES)
def test_intervals_are_in_order_and_apart(ranges: list[tuple[bytes, bytes]]) -> None:
    intervals = KeySet(ranges).intervals()
    assert all(start < end < following for (start, end), (following, _) in pairwise(intervals))
    assert all(KeySet(ranges).holds(start, end or b"\0") for start, end in intervals)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(_PERMISSIONS, st.lists(st.one_of(puts, keeping_puts, deletes, ranges, transactions(2)), max_size=8))
def test_a_request_is_refused_exactly_if_something_of_it_is_not_allowed(
    permissions: list[tuple[Permission.Type, bytes, bytes]], requests: list[Message]
) -> None:
    driver = AuthDriver()
    by_place = {(key, range_end): kind for kind, key, range_end in permissions}
    driver.add_role("some", *((kind, *place) for place, kind in by_place.items()))
    driver.add_user("ann", "some")
    assert driver.enable() == 0
    open_to = {
        right: [place for place, kind in by_place.items() if kind in (right, READWRITE)]
        for right in (READ, WRITE)
    }
    for request in requests:
        is_allowed = all(_is_covered(open_to[right], *place) for right, *place in _needs(request))
        is_refused = driver.user("ann").send(request) == errors.PERMISSION_DENIED.number
        assert is_refused != is_allowed, request
