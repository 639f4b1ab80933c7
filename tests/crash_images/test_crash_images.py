"""A member starts on whatever a power loss leaves, with every acknowledged write."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.crash_images.campaign import run
from tests.crash_images.journal import compiler

IMAGES = 200
IMAGES_OF_A_SAMPLE = 60


@pytest.mark.skipif(compiler() is None, reason="recording needs a C compiler")
@pytest.mark.timeout(600)
@pytest.mark.slow
def test_no_acknowledged_write_is_lost_on_any_image(tmp_path: Path, is_long: bool) -> None:
    images = IMAGES if is_long else IMAGES_OF_A_SAMPLE
    result = run(tmp_path, seed=11, steps=120, images=images, jobs=2)
    assert not result.broken, "\n".join(result.broken)
    assert sum(result.checked.values()) >= images * 2 // 3
    assert result.checked.keys() >= {"everything", "only what was synced", "one write lost", "torn", "zeros"}
    assert result.started > 3 * result.refused.total(), result.refused
