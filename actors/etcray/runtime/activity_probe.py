"""Looks at a silent actor from its own machine, to tell one that hangs from one that is busy or cut off."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

SAMPLES: Final = 20
SAMPLE_SECONDS: Final = 0.1


def probe_function() -> Callable[..., bool]:
    """A function for a task on the actor's node. It takes the actor's handle and process ID, and a method
    with its arguments. It returns whether the actor works: it answers that call, or in at least half of the
    samples one of its threads runs, waits for a CPU or waits for a disk. Ray sends it by value, so it also
    runs in another version."""
    samples, seconds = SAMPLES, SAMPLE_SECONDS

    def is_active(process_id: int) -> bool:
        import contextlib
        import glob

        for path in glob.glob(f"/proc/{process_id}/task/*/stat"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(path, "rb") as file:
                if file.read().rpartition(b") ")[2][:1] in (b"R", b"D"):
                    return True
        return False

    def works(handle: Any, process_id: int, method: str, *arguments: bytes) -> bool:
        import time

        answer, active = getattr(handle, method).remote(*arguments).future(), 0
        for _ in range(samples):
            time.sleep(seconds)
            if answer.done() and answer.exception() is None:
                return True
            active += is_active(process_id)
        return 2 * active >= samples

    return works
