"""Marks for what the installed Ray has. Tests import Serve late: `.ci/run` collects them without it."""

from importlib.metadata import version
from importlib.util import find_spec

import pytest

RAY = tuple(int(part) for part in version("ray").split(".")[:2])

SERVE = pytest.mark.skipif(find_spec("fastapi") is None, reason="needs pip install 'ray[serve]'")
RAY_2_55 = pytest.mark.skipif(
    RAY < (2, 55), reason="Serve before 2.55 has no policy_kwargs or async handlers"
)
