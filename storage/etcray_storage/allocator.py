"""A setting of jemalloc that `MALLOC_CONF` cannot reach."""

from __future__ import annotations

import ctypes
from typing import Final

_PURGED_AT_ONCE_BYTES: Final = 1 << 30


def reuse_freed_memory() -> None:
    """Where the process runs with jemalloc, let large free regions decay like small ones.

    Its first arena returns every free region of 8 MiB to the system at once, whatever `oversize_threshold`
    says. Copying large values then costs a page fault for every 4 KiB: a third of a leader's CPU time."""
    mallctl = getattr(ctypes.CDLL(None), "mallctl", None)
    if mallctl is not None:
        size = ctypes.c_size_t(_PURGED_AT_ONCE_BYTES)
        length = ctypes.c_size_t(ctypes.sizeof(size))
        mallctl(b"arena.0.oversize_threshold", None, None, ctypes.byref(size), length)
