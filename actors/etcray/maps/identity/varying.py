"""Finds the globals of the user's modules that differ with each import, such as a time or a run's ID.

Nothing in a value or its source tells those from a setting, so a new process imports the module again. That
takes a second or more, and is done only when a difference would otherwise stop or restart a job.
"""

from __future__ import annotations

import os
import pickle
import random
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from datetime import datetime
from pathlib import PosixPath
from tempfile import TemporaryDirectory
from typing import Any, Final, TypeVar
from uuid import UUID

T = TypeVar("T")

IMPORT_SECONDS_MAX: Final = 300.0
_SINGLE: Final = frozenset({int, float, str, bytes, PosixPath, UUID, re.Pattern})
_TIME_OR_ID: Final = re.compile(r"\w*\d\w*|\b[a-f]+\b|\btmp\w+")
_HALF_A_DAY: Final = 12 * 3600
_PROGRAM: Final = """
import importlib, os, pickle, sys, time
answer = os.fdopen(os.dup(1), "wb")
os.dup2(2, 1)
sys.path[:], sys.argv[:], modules, start = pickle.load(sys.stdin.buffer)
time.sleep(max(0, start - time.time()))
for module in modules:
    importlib.import_module(module)
pickle.dump(pickle.load(sys.stdin.buffer)(), answer)
answer.close()
"""


def name_of(place: tuple[str, str]) -> str:
    return ".".join(place)


def is_generator(value: Any) -> bool:
    """Whether the value makes random numbers or has a random name."""
    kind = type(value)
    is_of_numpy = kind.__name__ in ("Generator", "RandomState") and kind.__module__.startswith("numpy.")
    return is_of_numpy or kind in (random.Random, TemporaryDirectory)


def is_single(value: Any) -> bool:
    """Only such a value may be passed over. A dictionary or an object may also hold a setting."""
    is_flat = type(value) in (list, tuple) and set(map(type, value)) in ({str}, {int})  # in a set's order?
    return type(value) in _SINGLE or issubclass(type(value), datetime) or is_flat or is_generator(value)


def unordered(value: Any) -> Any:
    """What a single value has in common with those that a set in another order would give."""
    content = value.pattern if type(value) is re.Pattern else value
    if type(content) is str:
        return sorted(Counter(content).items())
    return sorted(content) if type(content) in (list, tuple) else content


def fixed_part(value: Any) -> Any:
    """What must stay the same in a value that differs with each import, because it may be a setting."""
    if type(value) in (str, PosixPath):
        return unordered(_TIME_OR_ID.sub("", str(value)))
    age = time.time() - value if type(value) in (int, float) and 1e9 < value < 1e10 else 0.0
    if isinstance(value, datetime):
        age = (datetime.now(value.tzinfo) - value).total_seconds()
    if abs(age) > _HALF_A_DAY:  # such as a week ago
        return value
    return unordered(value) if type(value) in (list, tuple, re.Pattern) else None


def after_new_import(modules: list[str], read: Callable[[], T], **variables: str) -> T | None:
    """Call `read` in a new process that has imported the modules. Returns None if that fails.

    The import begins in another second than any before it, so that a time also differs as a text."""
    given = pickle.dumps((sys.path, sys.argv, modules, int(time.time()) + 1)) + pickle.dumps(read)
    command = [sys.executable, "-c", _PROGRAM]
    try:
        done = subprocess.run(
            command, input=given, capture_output=True, env=os.environ | variables, timeout=IMPORT_SECONDS_MAX
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
    found: T | None = pickle.loads(done.stdout) if done.stdout and done.returncode == 0 else None
    return found
