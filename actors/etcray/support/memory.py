"""How much more memory this process can get, on its machine and in its container."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.support.cgroups import cgroups

RESERVED_PERCENT: Final = 5
"""By default, Ray ends workers when less than this share of the memory is available."""
_CGROUP_NAMES: Final = (
    ("memory.max", "memory.current", ""),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
)
"""For v2 and v1: the files of the limit and the usage, and the prefix of the figures in `memory.stat`."""


def free_memory(root: Path = Path("/")) -> int | None:
    """The bytes left under the tightest limit; None if that is unknown. Cached files count as free."""
    left = [available - limit * RESERVED_PERCENT // 100 for limit, available in _limits(root)]
    return max(0, min(left)) if left else None


def _limits(root: Path) -> Iterator[tuple[int, int]]:
    """Yield each limit, and what is available of it."""
    with suppress(OSError, ValueError, KeyError):
        machine = _figures(root / "proc/meminfo")
        yield machine["MemTotal:"] * 1024, machine["MemAvailable:"] * 1024
    for cgroup in cgroups(root, "memory"):
        for limit_file, usage_file, prefix in _CGROUP_NAMES:
            with suppress(OSError, ValueError):  # v2 writes `max` for no limit, and v1 a huge number
                limit, used = (int((cgroup / name).read_text()) for name in (limit_file, usage_file))
                figures = _figures(cgroup / "memory.stat")
                cached = sum(figures.get(prefix + name, 0) for name in ("active_file", "inactive_file"))
                yield limit, limit - used + cached


def _figures(path: Path) -> dict[str, int]:
    return {name: int(number) for name, number, *_ in map(str.split, path.read_text().splitlines())}
