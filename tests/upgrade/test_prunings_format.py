"""The record of a history's prunings, as commit 1a1fd2e wrote it."""

from __future__ import annotations

import shutil
from pathlib import Path

from etcray_storage.history.pruning import PRUNINGS, read_prunings
from etcray_storage.protocol.control import Pruning


def test_format_1_is_read(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("prunings_format_1.json"), tmp_path / PRUNINGS)
    assert read_prunings(tmp_path) == (Pruning(1798310000000000, 1048576), Pruning(1798310000000001, None))
