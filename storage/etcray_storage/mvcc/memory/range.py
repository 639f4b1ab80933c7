"""Answering a RangeRequest, quirks included.

The order of steps is etcd's, and clients can observe it: take the keys of the range (only limit + 1
of them where the limit can be pushed down), filter by revisions, sort, cut at the limit. So `count` is
the number of keys before filters and limit, and `more` compares what is left after filters.

Two quirks follow. The limit is pushed down whenever no sort *order* is given, even with a sort
*target*: then the first keys are taken and sorted among themselves. And since 3.7 `keys_only` also
drops the lease, except when sorting by value, which makes etcd read the whole pair.

etcd's sort leaves ties in any order; here ties stay in key order, because all members must agree.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from etcray_storage.mvcc import pair as pairs
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol import wire

PAGE_KEYS_MIN: Final = 500
"""A read with such a limit is a page of a list, whose further pages will ask for the same revision."""

_INT64_MAX: Final = (1 << 63) - 1

_SORT_KEYS: Final[dict[int, Callable[[bytes], Any]]] = {
    RangeRequest.KEY: pairs.key,
    RangeRequest.VERSION: pairs.version,
    RangeRequest.CREATE: pairs.create_revision,
    RangeRequest.MOD: pairs.mod_revision,
    RangeRequest.VALUE: pairs.value,
}


class Selection(NamedTuple):
    """The pairs of a range at one revision, before filters, sorting and the limit."""

    request: RangeRequest
    revision: int
    """The revision in the response's header."""
    pairs: list[bytes]
    """Each pair is whole or a reference (see `pair`). All are whole if they are to be sorted by value."""
    count: int  # type: ignore[assignment]  # the response's name for it


def execute_range(store: Store, request: RangeRequest) -> bytes:
    """The body of the RangeResponse. The request has passed `validate.check_range`.

    Raises FUTURE_REV or COMPACTED.
    """
    selection = select(store, request)
    found, more = arrange(selection)
    return wire.range_response(
        found if request.keys_only else store.for_response(found), more, selection.count
    )


def select(store: Store, request: RangeRequest, with_count: bool = True) -> Selection:
    """The part of `execute_range` that needs the store. It copies no pair, and reads values only to sort by
    them or if it needs a few old rows anyway. Without `with_count`, keys beyond the limit are not counted."""
    revision = store.resolve_revision(request.revision)
    found, count = _fetch(store, request, revision, fetch_limit(request), with_count)
    if PAGE_KEYS_MIN <= request.limit < len(found):
        store.note_read(revision)
    if request.count_only:
        found = []
    elif request.sort_target == RangeRequest.VALUE:
        found = store.whole(found)
    return Selection(request, store.visible_revision, found, count)


def arrange(selection: Selection) -> tuple[list[bytes], bool]:
    """The pairs of the response, and whether there are more. Needs no lock."""
    request, found = selection.request, selection.pairs
    if _is_filtered(request):
        found = _filter(found, request)
    if request.sort_target != RangeRequest.KEY or request.sort_order == RangeRequest.DESCEND:
        found.sort(key=_SORT_KEYS[request.sort_target], reverse=request.sort_order == RangeRequest.DESCEND)
    limit = _limit(request)
    more = limit is not None and len(found) > limit
    if more:
        found = found[:limit]
    if request.keys_only:
        keep_lease = request.sort_target == RangeRequest.VALUE
        found = [pairs.without_value(pair, keep_lease) for pair in found]
    return found, more


def fetch_limit(request: RangeRequest) -> int | None:
    """How many of the range's first pairs decide the response; None for all."""
    ordered = request.sort_order != RangeRequest.NONE and not (
        request.sort_order == RangeRequest.ASCEND and request.sort_target == RangeRequest.KEY
    )
    limit = _limit(request)
    return limit + 1 if limit is not None and not _is_filtered(request) and not ordered else None


def _limit(request: RangeRequest) -> int | None:
    return request.limit if 0 < request.limit < _INT64_MAX else None


def _is_filtered(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _fetch(
    store: Store, request: RangeRequest, revision: int, fetch: int | None, with_count: bool
) -> tuple[list[bytes], int]:
    """The range's pairs at `revision`, at most `fetch` of them, and how many there are in all."""
    key, range_end = request.key, request.range_end
    if revision != store.visible_revision:
        if request.count_only and range_end:
            return [], store.index.count_at(key, range_end, revision)
        found = store.index.mains_at(key, range_end, revision, fetch)
        count = len(found)
        if range_end and count == fetch and with_count:
            count = store.index.count_at(key, range_end, revision)
        return ([] if request.count_only else store.pairs_at(found, not request.keys_only)), count
    if not range_end:
        pair = store.index.pair(key)
        return ([pair], 1) if pair else ([], 0)
    if request.count_only:
        return [], store.index.count(key, range_end)
    newest = store.index.pairs(key, range_end, fetch)
    if fetch is None or len(newest) < fetch or not with_count:
        return newest, len(newest)
    return newest, store.index.count(key, range_end)


def _filter(found: list[bytes], request: RangeRequest) -> list[bytes]:
    """The request's bounds are inclusive, and 0 means no bound."""
    if bound := request.max_mod_revision:
        found = [pair for pair in found if pairs.mod_revision(pair) <= bound]
    if bound := request.min_mod_revision:
        found = [pair for pair in found if pairs.mod_revision(pair) >= bound]
    if bound := request.max_create_revision:
        found = [pair for pair in found if pairs.create_revision(pair) <= bound]
    if bound := request.min_create_revision:
        found = [pair for pair in found if pairs.create_revision(pair) >= bound]
    return found
