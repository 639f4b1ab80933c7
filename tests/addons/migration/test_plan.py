"""The planned transactions are applied to a model of the store."""

from __future__ import annotations

import random

import pytest

from etcray.addons.source import plan
from etcray.addons.source.plan import Change
from etcray.addons.source.spool import sorted_by_revision
from etcray.client import KeyValue

State = dict[bytes, KeyValue]
KEYS = [b"\0", b"\0a", b"\0z", *(b"k%02d" % number for number in range(20))]


def apply(state: State, changes: list[Change], revision: int) -> None:
    assert len({change.key for change in changes}) == len(changes)
    for _, key, value, lease, end, *_ in changes:
        assert not key <= plan.MARKER < end
        if value is None:
            for gone in [one for one in state if one == key or key <= one < end]:
                del state[gone]
        else:
            old = state.get(key, KeyValue(key, b"", revision, 0, 0, 0))
            state[key] = KeyValue(key, value, old.create_revision, revision, old.version + 1, lease)


def history(generator: random.Random, length: int) -> dict[int, State]:
    states: dict[int, State] = {1: {}}
    for revision in range(2, length + 1):
        states[revision] = dict(states[revision - 1])
        keys = generator.sample(KEYS, generator.choice([1, 1, 4]))
        changes = [
            Change(0, key, generator.choice([None, b"a", b"b"]), generator.randrange(2)) for key in keys
        ]
        apply(states[revision], changes, revision)
    return states


def pairs(target: State, source: State) -> list[plan.Pair]:
    return list(plan.side_by_side(*(iter([side[key] for key in sorted(side)]) for side in (target, source))))


def copy(target: State, start: int, source: State, goal: int) -> int:
    revision = start
    with sorted_by_revision(
        plan.changes_for(pairs(target, source), start, goal, keep_revisions=True)
    ) as found:
        for changes in plan.transactions(found, start, goal):
            revision += 1
            apply(target, changes, revision)
    return revision


@pytest.mark.slow
def test_a_copy_from_any_earlier_state_restores_all_revisions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "DELETIONS_PER_REVISION", 2)
    for seed in range(200):
        generator = random.Random(seed)
        states, start = history(generator, 60), generator.randint(1, 60)
        target = dict(states[start])
        assert copy(target, start, states[60], 60) == 60, seed
        assert all(plan.identical(*pair) for pair in pairs(target, states[60])), seed


def test_a_copy_over_unrelated_keys_leaves_no_revision_below_the_sources() -> None:
    for seed in range(200):
        generator = random.Random(seed)
        start = generator.randint(1, 80)
        target, source = history(generator, start)[start], history(generator, 40)[40]
        assert copy(target, start, source, 40) >= 40, seed
        for old, new in pairs(target, source):
            assert (old.value, old.lease) == (new.value, new.lease), seed
            assert old.mod_revision >= new.mod_revision, seed


def test_missed_deletions_are_at_the_end_of_the_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    gone = [(KeyValue(b"k%d" % number, b"", 2, 2, 1, 0), None) for number in range(5)]
    assert {change.revision for change in plan.exact_changes(gone, 10, 50)} == {50}
    monkeypatch.setattr(plan, "LOST_DELETION_BYTES_MAX", 2 * Change(0, b"k0").size)
    assert [change.revision for change in plan.exact_changes(gone, 10, 50)] == [50, 50, 49, 49, 48]
    assert [change.revision for change in plan.exact_changes(gone, 48, 50)] == [50, 50, 49, 49, 49]


def test_a_full_revision_overflows_into_the_next() -> None:
    many = [Change(3, b"%d" % number, b"") for number in range(plan.TXN_CHANGES_MAX + 1)]
    assert [len(one) for one in plan.transactions(many, 1, 5)] == [0, plan.TXN_CHANGES_MAX, 1, 0]
    large = [Change(2, b"%d" % number, bytes(700_000)) for number in range(3)]
    assert [len(one) for one in plan.transactions(large, 1, 2)] == [2, 1]


@pytest.mark.parametrize(
    "other",
    [
        None,
        KeyValue(b"k", b"w", 2, 5, 2, 7),
        KeyValue(b"k", b"v", 2, 5, 2, 8),
        KeyValue(b"k", b"v", 2, 4, 2, 7),
    ],
    ids=["missing", "value", "lease", "lower revision"],
)
def test_the_comparison_names_a_key_that_differs(other: KeyValue | None) -> None:
    pair = KeyValue(b"k", b"v", 2, 5, 2, 7)
    assert plan.Comparison([(pair, pair)], keep_revisions=True).difference is None
    assert plan.Comparison([(other, pair)], keep_revisions=True).difference == b"k"
    assert plan.Comparison([(pair, None)], keep_revisions=True).difference == b"k"
