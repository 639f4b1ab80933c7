"""What a release has pickled of its public classes loads whole."""

from __future__ import annotations

import base64
import json
import pickle
from importlib import import_module
from pathlib import Path

import pytest

from etcray.client.objects import codecs
from etcray.client.objects.former_names import CLASSES, MODULES, present_name
from etcray.maps import MapChangedError
from tests.upgrade.pickles import ENDPOINT, fields_of, scalar_fields, sql_result
from tests.upgrade.releases import OLDER, RELEASED

RELEASES = (*OLDER, RELEASED)
REMOVED_FIELDS = {"connections_lent", "starved_leader_percent", "gateways_in", "is_assessed"}
"""Fields without effect."""
REMOVED_CLASSES = {"etcray.tuning.Knob"}
"""The description of a tuning parameter, which no call took or returned."""


def stored_value(data):
    return codecs.decode(data, "pickle", b"key")


@pytest.mark.parametrize("release", RELEASES)
def test_a_pickle_of_each_public_class_can_be_printed_compared_and_stored_again(release):
    lines = Path(__file__).with_name(f"pickled_by_{release}.txt").read_text().splitlines()
    records = [record for record in map(json.loads, lines) if "pickle" in record]
    assert len(records) > len(lines) / 2
    for record in records:
        if record["name"] in REMOVED_CLASSES:
            continue
        module, name = present_name(*record["name"].rsplit(".", 1))
        value = stored_value(base64.b64decode(record["pickle"]))
        fields = {field: text for field, text in record["fields"].items() if field not in REMOVED_FIELDS}
        assert type(value) is getattr(import_module(module), name)
        assert scalar_fields(value).items() >= fields.items(), name
        assert repr(value)
        assert str(value)
        copy = pickle.loads(pickle.dumps(value))
        assert scalar_fields(copy) == scalar_fields(value)
        if fields_of(type(value)) and type(value).__eq__ is not object.__eq__:
            assert copy == value, name


@pytest.mark.parametrize("release", RELEASES)
def test_what_has_no_fields_works_after_loading(release):
    lines = Path(__file__).with_name(f"pickled_by_{release}.txt").read_text().splitlines()
    pickles = {record["name"]: record.get("pickle") for record in map(json.loads, lines)}
    error, lease, result = (
        stored_value(base64.b64decode(pickles[f"etcray.client.{name}"]))
        for name in ("SqlError", "AsyncGrantedLease", "SqlResult")
    )
    assert error.reason == "invalid"
    assert (lease.id, lease.ttl, lease.lost.is_set(), lease._client.endpoints) == (7, 5, False, (ENDPOINT,))
    assert (result.revision, result.arrow().to_pydict(), result.warning) == (7, {"n": [1]}, "")
    assert vars(result).keys() == vars(sql_result()).keys()


def test_the_errors_of_map_load_from_the_module_that_first_defined_them():
    assert stored_value(b"\x80\x05cetcray.maps.records\nMapChangedError\n.") is MapChangedError


def test_every_former_name_leads_to_something_that_exists():
    assert all(import_module(module) for module in MODULES.values())
    assert all(getattr(import_module(module), name) for module, name in CLASSES.values())
