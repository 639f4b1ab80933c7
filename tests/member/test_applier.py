"""When entries are applied: at once for whoever waits, a little later and together if nobody does."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray.member.consensus import applier as applier_module
from etcray.member.consensus.applier import EVENTS_FIRST_MAX, Applier
from etcray.support.waiters import Waiter
from etcray_storage.machine.machine import StateMachine
from etcray_storage.protocol.commands import Batch, Payload, encode_batch, encode_payload
from etcray_storage.protocol.types import Entry, EntryKind, Index, Term
from tests.member.local_cluster import put_batch
from tests.storage.machine_driver import MEMBERS, MemoryTables
from tests.waiting import wait_for

SESSION = 9


def entry(index: int) -> Entry:
    batch = Batch(SESSION, index - 1, 0, b"", [])
    data = encode_payload(Payload(index, [encode_batch(batch)]))
    return Entry(Index(index), Term(1), EntryKind.COMMANDS, data)


@pytest.fixture
def applier(monkeypatch: pytest.MonkeyPatch) -> Iterator[Applier]:
    """One that would let entries gather for longer than any test lasts."""
    monkeypatch.setattr(applier_module, "UNAWAITED_PAUSE_SECONDS", 100.0)

    def fail(failure: BaseException) -> None:
        raise failure

    applier = Applier(StateMachine(MemoryTables(), MEMBERS), lambda *_: None, lambda *_: None, fail)
    applier.start()
    yield applier
    applier.close()


def test_an_entry_that_somebody_waits_for_is_applied_at_once(applier: Applier) -> None:
    waiter = applier.expect((SESSION, 0))
    applier.enqueue([entry(1)])
    applier.wake()
    answer = waiter.wait(10)
    assert answer is not None
    assert answer.sequence == 0


@pytest.mark.parametrize(
    ("puts", "order"),
    [
        (EVENTS_FIRST_MAX, ["events", "answer", "history"]),
        (EVENTS_FIRST_MAX + 1, ["answer", "events", "history"]),
    ],
)
def test_watchers_hear_of_few_changes_before_the_writer_and_of_many_after(
    applier: Applier, puts: int, order: list[str]
) -> None:
    told = []
    applier.expect((SESSION, 1)).then(lambda: told.append("answer"))
    next(applier.events.wait_for(1, 1_000, 10.0)).waiter.then(lambda: told.append("events"))
    next(applier.events.wait_beyond(1, 10.0)).waiter.then(lambda: told.append("history"))
    batch = put_batch(SESSION, 1, {b"%d" % number: b"" for number in range(puts)})
    data = encode_payload(Payload(2, [encode_batch(batch)]))
    applier.enqueue([entry(1), Entry(Index(2), Term(1), EntryKind.COMMANDS, data)])
    applier.wake()
    wait_for(lambda: len(told) == 3 or None, "all three")
    assert told == order


def test_entries_gather_until_somebody_waits_for_one(applier: Applier) -> None:
    applier.enqueue([entry(1)])
    applier.wake()
    wait_for(lambda: applier._is_pausing, "the pause")
    applier.enqueue([entry(2)])
    applier.wake()
    assert applier.applied_index == 0
    read: Waiter[bool] = Waiter()
    applier.when_applied(Index(2), read)
    assert read.wait(10) is True
    assert applier.applied_index == 2


def test_entries_that_nobody_waits_for_are_applied_after_a_pause(
    applier: Applier, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier_module, "UNAWAITED_PAUSE_SECONDS", 0.001)
    applier.enqueue([entry(1)])
    applier.wake()
    wait_for(lambda: applier.applied_index == 1, "the first entry")


def test_little_that_somebody_waits_for_is_applied_by_whoever_learned_of_it(applier: Applier) -> None:
    waiter = applier.expect((SESSION, 0))
    applier.enqueue([entry(1)])
    applier.apply_here()
    assert waiter.is_resolved
    assert applier.applied_index == 1


def test_what_nobody_waits_for_is_left_to_the_appliers_thread(applier: Applier) -> None:
    applier.enqueue([entry(1)])
    applier.apply_here()
    wait_for(lambda: applier._is_pausing, "the pause")
    assert applier.applied_index == 0


def test_entries_gather_until_they_are_many(applier: Applier) -> None:
    applier.enqueue([entry(1)])
    applier.wake()
    wait_for(lambda: applier._is_pausing, "the pause")
    last = applier_module.UNAWAITED_BYTES // len(entry(1).data) + 1
    with applier.state:  # a follower's thread has heartbeats to hear, however long applying takes
        applier.enqueue([entry(index) for index in range(2, last + 1)])
        applier.apply_here()
    wait_for(lambda: applier.applied_index == last, "all entries", seconds=50)  # half of the pause


def test_much_is_left_to_the_appliers_thread(applier: Applier) -> None:
    count = applier_module.HERE_BYTES_MAX // len(entry(1).data) + 1
    waiter = applier.expect((SESSION, count - 1))
    with applier.state:  # no thread gets anywhere
        applier.enqueue([entry(index) for index in range(1, count + 1)])
        applier.apply_here()
        assert applier.applied_index == 0
    assert waiter.wait(10) is not None


def test_what_comes_while_another_thread_applies_is_not_forgotten(applier: Applier) -> None:
    """1. A thread has the turn, and has seen an empty queue. 2. An entry comes, and whoever brings it does
    not get the turn. 3. The first thread lets go of it."""
    waiter = applier.expect((SESSION, 0))
    with applier._apply_lock:
        applier.enqueue([entry(1)])
        applier.apply_here()
        assert not waiter.is_resolved
    assert waiter.wait(10) is not None


def test_nobody_has_to_wake_the_thread_while_entries_keep_coming(
    applier: Applier, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier_module, "UNAWAITED_PAUSE_SECONDS", 0.5)
    applier.enqueue([entry(1)])
    applier.wake()
    wait_for(lambda: applier.applied_index == 1, "the first entry")
    applier.enqueue([entry(2)])  # in the pause that follows
    wait_for(lambda: applier.applied_index == 2, "the second entry")


def test_nothing_is_applied_behind_an_entry_that_failed() -> None:
    """Its state may be half done. Whoever failed ends the member, but other threads live on until then."""

    def fail(entry: Entry, _machine: StateMachine) -> None:
        if entry.index == 1:
            raise ZeroDivisionError("a defect")

    applier = Applier(StateMachine(MemoryTables(), MEMBERS), fail, lambda *_: None, lambda _: None)
    applier.start()
    for index in (1, 2):
        applier.expect((SESSION, index - 1))
        applier.enqueue([entry(index)])
    with pytest.raises(ZeroDivisionError):
        applier.apply_here()
    applier.wake()
    applier.apply_here()
    applier._runner.join(10)
    assert not applier._runner.is_alive()
    assert applier.applied_index == 1
