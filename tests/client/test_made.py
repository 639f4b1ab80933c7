"""The blocking client is made from the asyncio one."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).parents[2] / ".build" / "blocking_client.py"


def test_the_blocking_client_is_what_its_source_says() -> None:
    made: dict[Path, str] = runpy.run_path(str(PROGRAM))["blocking_modules"]()
    assert made
    stale = [path.name for path, text in made.items() if path.read_text() != text]
    assert not stale, "edit what their first lines name, then: python .build/blocking_client.py"
