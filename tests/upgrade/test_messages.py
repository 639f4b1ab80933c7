"""Members of two versions serve together during `etcray restart`. So no message loses a field, no field
changes its place or type, and new fields have defaults."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.upgrade.messages import describe, incompatible, spoken
from tests.upgrade.releases import RELEASED, UNUSED_FIELD


def test_messages_only_grow() -> None:
    released = Path(__file__).with_name(f"spoken_by_{RELEASED}.txt").read_text().splitlines()
    assert incompatible([line for line in released if UNUSED_FIELD not in line], spoken()) == []


def test_nested_messages_of_other_modules_are_listed() -> None:
    assert {"MemberCounts", "PeerCounts", "Durations", "ProcessUsage"} <= {
        line.split()[0] for line in spoken()
    }


def nesting(*fields: Any) -> list[str]:
    inner = msgspec.defstruct("Inner", fields, array_like=True)
    return describe([msgspec.defstruct("Outer", [("inner", dict[str, tuple[inner, ...]] | None)])])


@pytest.mark.parametrize(
    ("fields", "is_compatible"),
    [
        pytest.param([("a", int), ("b", int), ("c", int, 0)], True, id="new with a default"),
        pytest.param([("a", int), ("b", int), ("c", int)], False, id="new without a default"),
        pytest.param([("a", int)], False, id="removed"),
        pytest.param([("b", int), ("a", int)], False, id="moved"),
        pytest.param([("a", int), ("b", str)], False, id="another type"),
    ],
)
def test_a_change_to_a_nested_message_is_judged(fields: list[Any], is_compatible: bool) -> None:
    assert (incompatible(nesting(("a", int), ("b", int)), nesting(*fields)) == []) == is_compatible
