"""The environment of the helper processes: SQL workers and the snapshot writer."""

from __future__ import annotations

import os
import sys
from typing import Final

from etcray_storage.protocol.limits import NO_THREADS

INTERPRETER_VARIABLES: Final = (
    "LD_LIBRARY_PATH",
    "NIX_LD",
    "NIX_LD_LIBRARY_PATH",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONHOME",
    "PYTHONNOUSERSITE",
    "PYTHONPLATLIBDIR",
    "PYTHONPYCACHEPREFIX",
    "PYTHONUSERBASE",
)
"""How an interpreter finds its shared libraries and modules. Not LD_PRELOAD: a preloaded library (Ray's
jemalloc) may start threads, and a worker can confine itself only while it has one."""


def child_environment() -> dict[str, str]:
    """What this Python needs to start and import the same modules from any working directory. Everything
    else is left out, because it may hold secrets."""
    kept = {name: os.environ[name] for name in INTERPRETER_VARIABLES if name in os.environ}
    return {**kept, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)), **NO_THREADS}
