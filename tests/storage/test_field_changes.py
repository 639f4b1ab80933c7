"""The fields in which two values differ."""

from __future__ import annotations

import json
from itertools import permutations
from random import Random

import msgspec
import pytest

from etcray.cli.history.key_log import field_lines
from etcray_storage.query.changes.field_changes import (
    CHARACTERS_MAX,
    FIELDS_MAX,
    LINES_MAX,
    compare,
    side_by_side,
)

LEAVES = (0, 1, 1.0, True, None, "", "1", "a", "a\nb", "a\nb\n", "\ud800", "\ud800\n", "é")


def lines_of(old, new, *, is_object=False, whole=False):
    sides = [one if isinstance(one, bytes | None) else json.dumps(one).encode() for one in (old, new)]
    found = compare(*sides, is_object=is_object, whole=whole).fields
    return [line for field in found for line in field_lines(field)]


def document(rng, depth=3):
    kind = rng.randrange(3) if depth else 0
    if kind == 1:
        return {
            rng.choice(("name", "id", "a.b", "")): document(rng, depth - 1) for _ in range(rng.randrange(3))
        }
    return [document(rng, depth - 1) for _ in range(rng.randrange(4))] if kind else rng.choice(LEAVES)


def changed(rng, old):
    if isinstance(old, list) and rng.random() < 0.9:
        return [changed(rng, one) for one in (old if rng.random() < 0.8 else reversed(old))]
    if isinstance(old, dict) and rng.random() < 0.9:
        return {name: changed(rng, one) for name, one in old.items()}
    return old if rng.random() < 0.8 else document(rng, 1)


def test_two_values_have_changed_fields_exactly_if_they_differ():
    rng = Random(1)
    for _ in range(3000):
        old = [document(rng)]
        texts = [json.dumps(one, sort_keys=True).encode() for one in (old, changed(rng, old))]
        fields = msgspec.to_builtins(compare(*texts, is_object=False, whole=False).fields)
        assert bool(fields) == (texts[0] != texts[1]), texts
        assert all(one["lines"] or one["old"] != one["new"] or one["new"] is None for one in fields), texts


@pytest.mark.parametrize("item", [lambda n: {"name": f"v{n}", "value": "x"}, lambda n: {"a": n}, str])
def test_an_inserted_or_removed_item_is_one_change(item):
    for size in range(5):
        for place in range(size + 1):
            old = [item(number) for number in range(size)]
            new = [*old[:place], item(9), *old[place:]]
            for sides, change in (((old, new), "added"), ((new, old), "removed")):
                found = compare(*(json.dumps(one).encode() for one in sides), is_object=False, whole=False)
                assert [field.change for field in found.fields] == [change]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ({"spec": {"replicas": 2}}, {"spec": {"replicas": 0}}, ["spec.replicas: 2 → 0"]),
        ({"a.b": None}, {}, ['["a.b"]: null → (none)']),
        ([{"name": "a", "v": 1}], [{"name": "a", "v": True}], ["[name=a].v: 1 → true"]),
        ({"e": [{"id": 1}, {"id": 2}]}, {"e": [{"id": 2}, {"id": 1}]}, ["e (order): [1, 2] → [2, 1]"]),
        ({"t": "a\nb\nc\n"}, {"t": "a\nB\nc\n"}, ["t:", "    a", "  - b", "  + B", "    c"]),
        (b"[1.00000000000000001]", b"[1.0]", ["[0]: 1.00000000000000001 → 1.0"]),
        (b"queued", b"done", ['"queued" → "done"']),
        (None, b"queued", ['+ "queued"']),
        (b"1", b"true", ["1 → true"]),
        (b"1", b'"1"', ['1 → "1"']),
        (b"01", b"-1.50", ['"01" → -1.50']),
        (b"a", b'"a"', [r'"a" → "\"a\""']),
        (b"\xff", b"\xfe\xff", ["1 bytes → 2 bytes"]),
        (b"[" * 100_000, b"[" * 100_000, []),
    ],
    ids=range(14),
)  # fmt: skip
def test_how_a_change_reads(old, new, expected):
    assert lines_of(old, new) == expected


def test_bookkeeping_is_left_out_of_kubernetes_objects():
    def version(number, **rest):
        annotations = {"kubectl.kubernetes.io/last-applied-configuration": str(number)}
        metadata = {"generation": number, "resourceVersion": str(number), "annotations": annotations}
        return json.dumps({"metadata": metadata, **rest}).encode()

    assert lines_of(version(1, spec=1), version(2, spec=2), is_object=True) == ["spec: 1 → 2"]
    for name, is_status in (("status", True), ("statusText", False)):
        found = compare(version(1), version(2, **{name: {"a": 1}}), is_object=True, whole=False)
        assert found.is_status == is_status


def test_long_changes_are_cut_where_they_differ_unless_wanted_whole():
    old, new = ({"a": "x" * 1000 + word + "y" * 1000} for word in ("old", "new"))
    (line,) = lines_of(old, new)
    assert "xoldy" in line
    assert "xnewy" in line
    assert len(line) < 3 * CHARACTERS_MAX
    assert lines_of(old, new, whole=True) == [f'a: "{old["a"]}" → "{new["a"]}"']
    assert lines_of(None, b"a\n" * (LINES_MAX + 3))[-1] == "… 3 more lines"
    assert compare(b"[]", json.dumps([0] * (FIELDS_MAX + 2)).encode(), is_object=False, whole=False).more == 2


def test_a_line_diff_has_two_lines_of_context():
    old, new = ("\n".join(text).encode() for text in ("abcDefghiJkLmno", "abcXefghikYmno"))
    (field,) = compare(old, new, is_object=False, whole=False).fields
    assert "|".join(field.lines) == "  b|  c|- D|+ X|  e|  f|…|  h|  i|- J|  k|- L|+ Y|  m|  n"


def test_a_comparison_has_or_counts_all_lines_of_both_sides_in_order():
    rng = Random(3)
    for _ in range(300):
        old = rng.choices(["a", "ab", "cb", ""], k=rng.randrange(1, 30))
        new = [line for one in old for line in rng.choice([[one]] * 12 + [[], ["ax"], [one, "b"]])] or [""]
        left, right = [], []
        for row in side_by_side("\n".join(old), "\n".join(new)):
            if isinstance(row, str):
                equal = old[len(left) :][: int(row.split()[0])]
                left, right = left + equal, right + equal
                continue
            assert row != (None, None)
            for side, cell in zip((left, right), row, strict=True):
                side.extend([] if cell is None else ["".join(cell)])
        assert (left, right) == (old, new)


def test_a_whole_value_that_is_json_is_not_shown_as_a_string():
    assert lines_of(b'{"v":0}', b"77") == ['{"v":0} → 77']
    assert lines_of(b"true", b"true ") == ['true → "true "']
    assert lines_of(b"1", b'"1"') == ['1 → "1"']
    assert lines_of(b'"77"', b"77") == ['"77" → 77']
    assert lines_of(None, b'"true"') == ['+ "true"']


def test_two_different_whole_values_never_read_the_same():
    texts = ["1", "1.0", "01", "1 ", "true", "True", "null", "a", "é", "", "[1]", '{"v":0}']
    for _ in range(2):
        texts = list({*texts, *(json.dumps(text, ensure_ascii=False) for text in texts)})
    for old, new in permutations(texts, 2):
        for line in lines_of(old.encode(), new.encode()):
            before, _, after = line.partition(" → ")
            assert before != after, (old, new)
