"""No value that a user wrote is dropped because its key stands twice."""

from __future__ import annotations

import json

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from etcray.support.documents import DocumentError, read_json, read_yaml

KEYS = st.sampled_from("abc")
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(0, 1) | KEYS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=2),
    max_leaves=4,
)
AROUND = st.lists(st.sampled_from(['{"outer": %s}', "[1, %s]"]), max_size=3)
JSON_PAIRS = ['{"k": %s, "x": 1, "k": %s}', '{"k": %s, "x": 1, "\\u006b": %s}']
YAML_PAIRS = [
    "{k: %s, x: 1, 'k': %s}",
    "{<<: {k: %s, x: 1}, k: %s}",
    "{<<: [{k: %s}, {k: %s}], x: 1}",
    "{<<: {k: %s}, x: 1, <<: {k: %s}}",
    "{<<: {<<: {k: %s}, k: %s}, x: 1}",
]


@pytest.mark.slow
@settings(deadline=None)
@given(st.sampled_from(JSON_PAIRS + YAML_PAIRS), VALUES, VALUES, AROUND, st.booleans())
def test_two_values_for_a_key_are_refused_at_any_depth(form, first, second, around, is_same):
    values = json.dumps(first), json.dumps(first if is_same else second)
    text = form % values
    for outer in around:
        text = outer % text
    for read in (read_yaml, read_json) if form in JSON_PAIRS else (read_yaml,):
        if values[0] == values[1]:
            assert read(text) == yaml.safe_load(text)
        else:
            with pytest.raises(DocumentError, match="the key 'k' has two values"):
                read(text)


def test_anchors_and_merges_that_lose_nothing_are_read():
    assert read_yaml("a: &base {x: 1}\nb: {<<: *base, y: 2}") == {"a": {"x": 1}, "b": {"x": 1, "y": 2}}
    with pytest.raises(DocumentError, match="line 1 and line 2: the key 'x'"):
        read_yaml("a: &base {x: 1}\nb: {<<: *base, x: 2}")


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["a: &a [*a]", "&a {b: *a}", "{[a]: b}", "a: 2026-13-01", "[" * 2_000], ids=range(5)
)
def test_strange_yaml_gets_an_error(text):
    with pytest.raises(DocumentError):
        read_yaml(text)
