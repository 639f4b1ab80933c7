"""Timeouts on which elections, leases and failure detection depend do not follow the wall clock."""

import os
import queue
import re
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import etcray
from etcray.support import timers

CLOCK_SET_BACK = """
#include <semaphore.h>
int sem_timedwait(sem_t *semaphore, const struct timespec *until) { return sem_wait(semaphore); }
"""
WAITS = """
import contextlib, queue, time
from etcray.support import timers, waiters

began, condition = time.monotonic(), timers.Condition()
assert not timers.Event().wait(0.05)
assert waiters.Waiter().wait(0.05) is None
with condition:
    assert not condition.wait(0.05)
with contextlib.suppress(queue.Empty):
    timers.SimpleQueue().get(timeout=0.05)
assert time.monotonic() - began >= 0.2
"""


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc"), reason="no C compiler")
def test_waits_end_although_the_wall_clock_never_reaches_their_end(tmp_path):
    library = tmp_path / "clock.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=CLOCK_SET_BACK.encode(), check=True
    )
    subprocess.run(
        [sys.executable, "-c", WAITS], env={**os.environ, "LD_PRELOAD": str(library)}, check=True, timeout=60
    )


def test_no_wake_up_is_lost():
    there, back = timers.FutexQueue(), timers.FutexQueue()
    echo = threading.Thread(target=lambda: [back.put(there.get(timeout=600)) for _ in range(2_000)])
    echo.start()
    for number in range(2_000):
        there.put(number)
        assert back.get(timeout=600) == number
    echo.join()
    with pytest.raises(queue.Empty):
        back.get(timeout=0)


def test_an_event_wakes_all_its_waiters():
    event, results = timers.FutexEvent(), []
    threads = [
        threading.Thread(target=lambda t=timeout: results.append(event.wait(t)))
        for timeout in (None, 600, 600)
    ]
    for thread in threads:
        thread.start()
    event.set()
    for thread in threads:
        thread.join()
    event.clear()
    assert (results, event.wait(-1)) == ([True] * 3, False)


def test_members_transports_and_renewals_use_no_event_or_condition_of_threading():
    root = Path(etcray.__file__).parent
    paths = [
        *root.glob("member/**/*.py"),
        *root.glob("transport/**/*.py"),
        root / "client/sync/keep_alive.py",
    ]
    assert not [path for path in paths if re.search(r"threading\.(Event|Condition)\(", path.read_text())]
