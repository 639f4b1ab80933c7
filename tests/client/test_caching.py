"""The pure logic of a cached prefix."""

from __future__ import annotations

import random
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from etcray.client import CacheTooLargeError, Delete, KeyValue, Nested, Put, Range, UnavailableError
from etcray.client.core import caching, calls
from etcray.client.core.caching import Answer, CacheOptions, Mirror
from etcray.client.core.requests import TxnParts
from etcray.client.core.watching import WatchBatch, WatchEvent
from etcray.client.results import RangeResult

CLUSTER = 7


def found(pairs=(), count=0):
    return RangeResult(tuple(pairs), count, False, 0)


def loaded(pairs, revision, max_bytes=1 << 20):
    mirror = Mirror(b"p/", lambda: max_bytes, threading.Lock())
    mirror.load(lambda _: Answer(CLUSTER, revision, (found(pairs),)))
    return mirror


def history(rng):
    """The state and the events of each revision. Some revisions change nothing in the prefix."""
    states, events = [{}, {}], [(), ()]
    for revision in range(2, 60):
        state, changes = dict(states[-1]), []
        for key in rng.sample([b"p/a", b"p/b", b"p/c"], rng.choice([0, 0, 1, 1, 2, 3])):
            is_delete = key in state and rng.random() < 0.5
            state[key] = KeyValue(key, rng.randbytes(rng.randrange(9)), 0, revision, 0, 0)
            changes.append(WatchEvent(is_delete, state.pop(key) if is_delete else state[key], None))
        states.append(state)
        events.append(tuple(changes))
    return states, events


@pytest.mark.parametrize("seed", range(40))
def test_a_mirror_is_the_state_at_its_revision_however_late_the_events_come(seed):
    rng = random.Random(seed)
    states, events = history(rng)
    sent = rng.randrange(1, 10)
    now = sent + rng.randrange(5)
    mirror = loaded(states[now].values(), now)
    while sent < len(states) - 1:
        now, before = min(now + rng.randrange(3), len(states) - 1), mirror.revision
        if rng.random() < 0.5:
            newer = [pair for pair in states[now].values() if pair.mod_revision > mirror.revision]
            mirror.compared(Answer(CLUSTER, now, (found(count=len(states[now])), found(newer[:1]))))
            assert (mirror.revision == now) == (states[before] == states[now])
        else:
            first, sent = sent + 1, rng.randint(sent, now)
            mirror.apply(
                WatchBatch(tuple(one for some in events[first : sent + 1] for one in some), sent, now, 0)
            )
        state = states[mirror.revision]
        assert mirror.revision >= before
        assert mirror.range(b"p/").kvs == tuple(state[key] for key in sorted(state))
        assert mirror.size_bytes == loaded(state.values(), 1).size_bytes


def test_readers_wait_while_a_transaction_is_half_applied():
    mirror, reads = loaded([], 1), []
    first, second = (KeyValue(key, b"", 2, 2, 1, 0) for key in (b"p/a", b"p/b"))

    def events():
        yield WatchEvent(False, first, None)
        reads.extend((pool.submit(mirror.get, b"p/b"), pool.submit(mirror.range, b"p/")))
        wait(reads, timeout=0.05)
        yield WatchEvent(False, second, None)

    with ThreadPoolExecutor(2) as pool:
        mirror.apply(WatchBatch(events(), 2, 2, 0))
    assert (reads[0].result(), reads[1].result().kvs) == (second, (first, second))


def test_a_range_has_exactly_the_keys_of_its_prefix():
    keys = [b"p/", b"p/a", b"p/a\xff", b"p/a\xff\xff", b"p/b"]
    mirror = loaded([KeyValue(key, b"", 1, 1, 1, 0) for key in reversed(keys)], 1)
    for prefix in (*keys, b"p/0", b"p/z"):
        assert [pair.key for pair in mirror.range(prefix)] == [key for key in keys if key.startswith(prefix)]


@pytest.mark.parametrize(("cluster", "revision", "words"), [(8, 5, "another cluster"), (7, 4, "from 5 to 4")])
def test_an_answer_from_another_history_is_refused(cluster, revision, words):
    with pytest.raises(UnavailableError, match=words):
        loaded([], 5).compared(Answer(cluster, revision, (found(), found())))


def test_events_count_against_the_memory_limit():
    event = WatchEvent(False, KeyValue(b"p/a", bytes(1000), 2, 2, 1, 0), None)
    with pytest.raises(CacheTooLargeError, match="'p/' need more than max_bytes=1,000"):
        loaded([], 1, max_bytes=1000).apply(WatchBatch((event,), 2, 2, 0))


def test_progress_notifications_are_trusted_only_in_releases_that_order_them():
    trusted = ["3.4.31", "3.5.13", "3.6.0-rc.1", "3.7.4", "4.0.0"]
    versions = ["", "dev", "3.3.99", "3.4.30", "3.5.12", *trusted]
    assert [version for version in versions if caching.has_ordered_progress(version)] == trusted


@pytest.mark.parametrize(
    ("call", "touches"),
    [
        (calls.put("p/a", "", {}), True),
        (calls.put("p", "", {}), False),
        (calls.put("q", "", {}), False),
        (calls.delete("p", None, {"prefix": True}), True),
        (calls.delete("", None, {"prefix": True}), True),
        (calls.delete("a", "p/", {}), False),
        (calls.delete("p0", None, {"from_key": True}), False),
        (calls.txn(TxnParts().otherwise(Nested(TxnParts().then(Delete("p/a")))).request()), True),
        (calls.txn(TxnParts().then(Put("q", ""), Range("p/a")).request()), False),
        (calls.revoke_lease(1), True),
        (calls.range("p/a", None, {}), False),
    ],
)
def test_only_writes_that_may_change_the_prefix_touch_it(call, touches):
    assert any(caching.overlaps(b"p/", *written) for written in caching.written_ranges(call)) == touches


@pytest.mark.parametrize(
    ("options", "name"),
    [
        ((0, "read", 1), "max_staleness"),
        ((float("nan"), "read", 1), "max_staleness"),
        ((None, "read", 1), "max_staleness"),
        ((1, "ignore", 1), "when_stale"),
        ((1, "read", "64M"), "max_bytes"),
    ],
)
def test_invalid_options_are_refused(options, name):
    with pytest.raises(ValueError, match=f"^{name} must be"):
        CacheOptions(*options)
