"""Members of two versions serve together during `etcray restart`. So no message loses a field, no field
changes its place or type, and new fields have defaults."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.upgrade.messages import describe, incompatible, spoken

RECORDED = sorted(Path(__file__).parent.glob("spoken_by_*.txt"))
RETIRED = ("SnapshotChunk ", "SnapshotChunkReply ", "Kind - SNAPSHOT_CHUNK:")
"""Snapshots as files, which e5b45ba8 sends only below cluster version 4."""


@pytest.mark.parametrize("file", RECORDED, ids=lambda path: path.stem)
def test_messages_only_grow(file: Path) -> None:
    text = file.read_text().replace("Kind - HISTORY: ", "Kind - PAST_EVENTS: ")  # only the number is sent
    lines = [line for line in text.splitlines() if not line.startswith(RETIRED)]
    assert incompatible(lines, spoken()) == []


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
