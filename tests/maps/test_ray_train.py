"""The manual's recipe for a barrier under Ray Train's automatic retry."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.manual.markdown import DOCS

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="ray-libraries")]


@pytest.mark.skipif(find_spec("torch") is None, reason="needs pip install 'ray[default,train]' torch")
def test_training_continues_after_a_worker_is_killed(tmp_path: Path) -> None:
    """The program kills one of its workers, and allows one failure."""
    command = [sys.executable, str(DOCS / "examples" / "train_retry.py")]
    printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert "4 epochs, resumed after 2" in printed
