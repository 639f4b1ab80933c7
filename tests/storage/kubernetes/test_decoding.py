"""The decoder alone."""

from __future__ import annotations

import json
import random

import pytest

from etcray_storage.kubernetes import identity_json, object_json
from etcray_storage.kubernetes.table import TABLE_FILE
from tests.storage.kubernetes.samples import CASES, NOT_OBJECTS, field, nested, stored
from tests.storage.kubernetes.scenario import recorded, stored_part

PROTOBUF = [record for record in recorded() if record.value and record.value.startswith(b"k8s\0")]


def test_recorded_objects_decode_to_what_kubectl_showed():
    assert len({record.shown["kind"] for record in PROTOBUF}) >= 17
    for record in PROTOBUF:
        shown = stored_part(record.shown)
        assert json.loads(object_json(record.value, record.revision)) == shown
        names = {name: text for name, text in shown["metadata"].items() if name in ("name", "namespace")}
        identity = {"apiVersion": shown["apiVersion"], "kind": shown["kind"], "metadata": names}
        assert json.loads(identity_json(record.value)) == identity


@pytest.mark.parametrize("name", CASES)
def test_what_is_unknown_or_damaged_does_not_hide_the_rest(name):
    value, expected = CASES[name]
    assert json.loads(object_json(value)) == expected


def test_other_values_are_not_decoded():
    assert [object_json(value) for value in NOT_OBJECTS] == [None] * len(NOT_OBJECTS)


def test_nesting_is_limited():
    assert object_json(nested(5_000)).count("{") == 33


@pytest.mark.slow
def test_damaged_values_give_json_or_nothing():
    rng, decoded = random.Random(1), 0
    for _ in range(3_000):
        value = bytearray(rng.choice(PROTOBUF[:18]).value)
        for _ in range(rng.randrange(1, 4)):
            value[rng.randrange(len(value))] = rng.randrange(256)
        cut = bytes(value[: rng.choice((len(value), len(value), rng.randrange(len(value))))])
        for text in (object_json(cut, 1), identity_json(cut)):
            decoded += text is not None and "kind" in json.loads(text)
    assert 2_000 < decoded < 6_000


def test_fields_that_only_a_middle_version_has_are_named():
    pod = stored("v1", "Pod", field(2, field(42, field(1, b"training"))))
    assert json.loads(object_json(pod))["spec"]["workloadRef"]["name"] == "training"
    assert all(f"v0.{minor}." in json.loads(TABLE_FILE.read_text())["origin"] for minor in range(30, 39))
