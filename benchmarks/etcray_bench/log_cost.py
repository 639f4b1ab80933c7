"""`python -m etcray_bench.log_cost`: CPU time that one member's log takes per entry under sustained load.

Appends and background work are called as a member calls them, but on one thread and without pauses. CPU time
depends far less on other load on the machine than a put rate does.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path
from typing import Final

from etcray_bench.catalog.parts import MEMBER_ID, entry_of, requests_of
from etcray_storage.engine import configure_arrow
from etcray_storage.log import Log, Record
from etcray_storage.types import HardState, Index, Term

LOADS: Final = ((1, 60, 12_600), (32, 42, 7_200), (256, 13, 1_400))
"""Puts per entry, entries per 100 ms, and entries in all: about 1, 64 and 1,024 clients."""

KEPT_BYTES: Final = 32 * 1024 * 1024


def measure(directory: Path, puts: int, entries_per_round: int, entries: int) -> tuple[float, float]:
    """Microseconds per entry for the append, and for the background work."""
    log = Log.open(directory)
    requests = requests_of(puts)
    appending = background = 0.0
    while log.last_index < entries:
        made = [entry_of(log.last_index + 1 + n, requests) for n in range(entries_per_round)]
        begun = time.process_time()
        for entry in made:
            log.append(Record(HardState(Term(1), MEMBER_ID, Index(0)), (entry,)))
        appended = time.process_time()
        log.maintain()
        if log.first_within(2 * KEPT_BYTES) > log.first_index:
            log.compact(Index(log.first_within(KEPT_BYTES) - 1))
        appending += appended - begun
        background += time.process_time() - appended
    count = log.last_index
    log.close()
    return appending / count * 1e6, background / count * 1e6


def main() -> None:
    configure_arrow()
    print("puts per entry | append, us per entry | background, us per entry | both, us per put")
    for puts, entries_per_round, entries in LOADS:
        with tempfile.TemporaryDirectory(prefix="etcray-log-") as directory:
            appending, background = measure(Path(directory), puts, entries_per_round, entries)
        print(f"{puts:14} | {appending:20.0f} | {background:24.0f} | {(appending + background) / puts:16.2f}")


if __name__ == "__main__":
    main()
