"""The protocols of release 3668e8d9, to be mixed with today's. They run on today's `steps`.

The archive holds that release's source files unchanged, as `git archive` wrote them.
"""

import sys
import tarfile
from collections import deque
from pathlib import Path
from types import ModuleType


def _load(path):
    name = f"{__name__}_{Path(path).stem}"
    module = sys.modules[name] = ModuleType(name)
    with tarfile.open(Path(__file__).with_name("protocols_of_3668e8d9.tar.xz")) as archive:
        exec(compile(archive.extractfile(path).read(), f"3668e8d9/{path}", "exec"), vars(module))
    return module


recipes = _load("core/recipes.py")
permits = _load("objects/permits.py")
rounds = _load("objects/rounds.py")
queue_consumer = _load("objects/queue_consumer.py")
queue_calls = queue_consumer.queue_calls = _load("objects/queue_calls.py")


def context(world):
    made = world.context()
    made.receipts.spare_leases = deque()
    return made
