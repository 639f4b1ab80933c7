"""Sets of keys, compared with the keys that etcd's ranges contain."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.protocol import key_ranges
from etcray_storage.mvcc.tables.events import in_range

pytestmark = pytest.mark.slow


def words(lengths):
    return sorted(bytes(word) for length in lengths for word in product(b"\0ab", repeat=length))


KEYS = words((1, 2, 3))
ranges = st.tuples(st.sampled_from(words((1, 2))), st.sampled_from(words((0, 1, 2)))).filter(
    lambda one: one[1] in (b"", b"\0") or one[0] < one[1]
)


@given(st.lists(ranges, max_size=5), ranges, st.sets(st.sampled_from(KEYS), max_size=4))
def test_a_set_has_exactly_the_keys_of_its_ranges(watched, other, changed):
    spans = [key_ranges.span_of(*one) for one in watched]
    bounds = key_ranges.union(spans)
    truth = {key for key in KEYS if any(in_range(key, *one) for one in watched)}
    assert bounds == sorted(set(bounds))
    assert {key for key in KEYS if key_ranges.holds(bounds, key)} == truth
    assert key_ranges.holds_any(bounds, sorted(changed)) == bool(truth & changed)
    is_covered = {key for key in KEYS if in_range(key, *other)} <= truth
    assert key_ranges.covers(bounds, key_ranges.span_of(*other)) == is_covered
    assert all(key_ranges.covers(key_ranges.enclosing(spans), span) for span in spans)
