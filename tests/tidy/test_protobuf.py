"""The generated message classes are what the checked-in .proto files say."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PACKAGE = Path("etcray_storage", "proto")


def test_generated_messages_match_their_proto_files(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / ".build" / "protobufs.py", tmp_path], check=True)
    generated = sorted((tmp_path / PACKAGE).iterdir())
    assert generated
    for path in generated:
        checked_in = (ROOT / "storage" / PACKAGE / path.name).read_text()
        assert path.read_text() == checked_in, f"{path.name} is stale: run .build/protobufs.py"
        assert "runtime_version" not in checked_in, "it would refuse the lowest protobuf that pip allows"
