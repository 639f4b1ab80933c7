"""A compare of a range's leases is answered from the index of leases, as a look at each key would."""

import operator
import random

import pytest

from etcray_storage.machine import plain
from etcray_storage.machine.lease_compares import verdict_on_leases
from etcray_storage.mvcc.memory.key_index import KeyIndex
from etcray_storage.protocol import deadlines, wire
from tests.suites import seeds

RELATIONS = {
    plain.EQUAL: operator.eq,
    plain.GREATER: operator.gt,
    plain.LESS: operator.lt,
    plain.NOT_EQUAL: operator.ne,
}
LEASES = [-(2**63), *map(deadlines.at, (5, 6, 7)), -1, 1, 2, 2**63 - 1]


@pytest.mark.parametrize("seed", seeds(3, long=50))
def test_the_verdict_is_that_of_a_look_at_each_key(seed):
    rng, index, leases, verdicts = random.Random(seed), KeyIndex(), {}, set()
    for revision in range(2, 600):
        key, lease = b"%02d" % rng.randrange(60), rng.choice(LEASES) if rng.random() < 0.2 else 0
        index.put(key, wire.key_value(key, 1, revision, 1, b"", lease), revision, lease)
        leases[key] = lease
        start, end = b"%02d" % rng.randrange(40), rng.choice([b"\0", b"%02d" % rng.randrange(70)])
        found = [lease for key, lease in leases.items() if start <= key and (end == b"\0" or key < end)]
        for result, relation in RELATIONS.items():
            expected = rng.choice([0, *LEASES])
            verdict = verdict_on_leases(index, start, end, result, expected)
            assert verdict in (None, all(relation(lease, expected) for lease in found or [0]))
            verdicts.add(verdict)
    assert verdicts == {None, True, False}
