"""What a release has pickled of its public classes loads whole."""

from __future__ import annotations

import base64
import json
import pickle
import re
from importlib import import_module
from pathlib import Path

import pytest

from etcray.maps import MapChangedError
from tests.upgrade.pickles import fields_of, scalar_fields

RELEASES = sorted(path.stem.rpartition("_")[2] for path in Path(__file__).parent.glob("offered_by_*.txt"))
NOT_LOADED = {
    # These two had no codec that stores a pickle. Their SqlError did not load in the release itself, their
    # lease held its client's internals, and the other classes were replaced or removed.
    "8399d82": "SqlError|AsyncGrantedLease|ClusterSpec|ClusterStatus|GatewayPlace|Knob|Transport|Tuning",
    "7824fbb": "SqlError|AsyncGrantedLease|(ClientAuth|ClientTls|Backup|Launch)Options",
}


@pytest.mark.parametrize("release", RELEASES)
def test_a_pickle_of_each_public_class_can_be_printed_compared_and_stored_again(release):
    lines = Path(__file__).with_name(f"pickled_by_{release}.txt").read_text().splitlines()
    records = [record for record in map(json.loads, lines) if "pickle" in record]
    assert len(records) > len(lines) / 2
    for record in records:
        module, _, name = record["name"].rpartition(".")
        if re.fullmatch(NOT_LOADED.get(release, ""), name):
            continue
        value = pickle.loads(base64.b64decode(record["pickle"]))
        assert type(value) is getattr(import_module(module), name)
        assert scalar_fields(value).items() >= record["fields"].items(), name
        assert repr(value)
        copy = pickle.loads(pickle.dumps(value))
        assert scalar_fields(copy) == scalar_fields(value)
        if fields_of(type(value)) and type(value).__eq__ is not object.__eq__:
            assert copy == value, name


def test_the_errors_of_map_load_from_the_module_that_first_defined_them():
    assert pickle.loads(b"cetcray.maps.records\nMapChangedError\n.") is MapChangedError
