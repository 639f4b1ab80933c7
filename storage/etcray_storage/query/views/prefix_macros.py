# etcray: pure
"""Macros that tell what the history knows of the keys below a prefix, for views whose rows combine such keys.

store.gap_set_of(prefix)        a number for the gaps of these keys
store.is_in_gap(gap_set, r)     whether revision r may lack changes
store.known_from(gap_set, r)    the first revision from r on whose state is known
store.is_readable(prefix)       whether the user may read all these keys
"""

from __future__ import annotations

from collections.abc import Sequence

from etcray_storage.history.prefix_gaps import PrefixGaps, joined, of_all_keys
from etcray_storage.history.rows import Gap, merged
from etcray_storage.lineage import Ancestor


def blob(data: bytes) -> str:
    return f"unhex('{data.hex()}')"


def statements(
    gaps: PrefixGaps, ancestors: Sequence[Ancestor], readable: Sequence[tuple[bytes, bytes]] | None
) -> list[str]:
    """`readable` are the key ranges of a user who may not read all keys."""
    skipped = (Gap(one.revision + 1, one.revision + one.bump - 1) for one in ancestors if one.bump > 1)
    return [
        *_gap_macros(joined(gaps, of_all_keys(list(skipped)))),
        f"CREATE MACRO store.is_readable(prefix) AS ({'true' if readable is None else _is_within(readable)})",
    ]


def _gap_macros(listed: PrefixGaps) -> list[str]:
    """The revision after a gap counts as a part of it, because the deletions that the gap hid are recorded
    there. `known_from` returns that revision for one in a gap. A prefix whose keys may differ in their gaps
    gets all gaps, which are the set 0."""
    every = tuple(merged(gap for _, gaps in listed for gap in gaps))
    sets = list(dict.fromkeys([every, *(tuple(gaps) for _, gaps in listed)]))
    divided = {prefix[:end] for prefix, _ in listed for end in range(len(prefix))}
    choices = [(f"prefix = {blob(one)}", 0) for one in sorted(divided) if one.endswith(b"/")]
    choices += [
        (f"prefix[:{len(one)}] = {blob(one)}", sets.index(tuple(gaps))) for one, gaps in listed[:0:-1]
    ]
    ends = [
        (f"gap_set = {number} AND r BETWEEN {gap.first} AND {gap.last + 1}", gap.last + 1)
        for number, gaps in enumerate(sets)
        for gap in gaps
    ]
    within = " OR ".join(condition for condition, _ in ends) or "false"
    return [
        f"CREATE MACRO store.gap_set_of(prefix) AS {_case(choices, str(sets.index(tuple(listed[0][1]))))}",
        f"CREATE MACRO store.is_in_gap(gap_set, r) AS ({within})",
        f"CREATE MACRO store.known_from(gap_set, r) AS {_case(ends, 'r')}",
    ]


def _case(choices: Sequence[tuple[str, int]], otherwise: str) -> str:
    cases = "".join(f"WHEN {condition} THEN {number} " for condition, number in choices)
    return f"CASE {cases} ELSE {otherwise} END" if cases else otherwise


def _is_within(ranges: Sequence[tuple[bytes, bytes]]) -> str:
    """Whether all keys below `prefix` lie in one of the ranges."""
    listed = ", ".join(f"[{blob(start)}, {blob(end)}]" for start, end in ranges)
    return f"""len(list_filter([{listed}]::BLOB[][],
        lambda one: one[1] <= prefix AND (prefix[:-2] || '0'::BLOB <= one[2] OR one[2] = ''::BLOB))) > 0"""
