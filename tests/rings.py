"""The rule that puts every test into one of three rings, by its markers.

Ring 3 has `long` tests and the cases outside a `sample`. Of the others, ring 2 has `cluster` and `slow`
tests, unless they are marked `ring1` themselves. All the rest is ring 1.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest


def assign(items: Sequence[pytest.Item], *, with_third: bool) -> None:
    """Without `with_third` the tests of ring 3 are skipped, so that a run lists them with their reasons."""
    reasons = _outside_of_samples(items)
    for item in items:
        if marker := item.get_closest_marker("long"):
            reasons[item] = marker.args[0] if marker.args else "takes long"
        if item in reasons:
            item.add_marker(pytest.mark.ring3)
            if not with_third:
                item.add_marker(pytest.mark.skip(reason=f"needs --long: {reasons[item]}"))
        elif not item.get_closest_marker("ring1"):
            is_second = item.get_closest_marker("cluster") or item.get_closest_marker("slow")
            item.add_marker(pytest.mark.ring2 if is_second else pytest.mark.ring1)


def _outside_of_samples(items: Sequence[pytest.Item]) -> dict[pytest.Item, str]:
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sample"):
            tests.setdefault(item.nodeid.partition("[")[0], []).append(item)
    reasons = {}
    for name, cases in tests.items():
        count = min(cases[0].get_closest_marker("sample").args[0], len(cases))
        if count < 1:
            raise pytest.UsageError(f"{name}: a sample has at least one case; mark it `slow` or `long`")
        taken = {cases[number * len(cases) // count] for number in range(count)}
        reasons |= {case: f"{count} of {len(cases)} cases run" for case in cases if case not in taken}
    return reasons
