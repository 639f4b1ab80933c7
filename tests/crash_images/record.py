"""`python -m tests.crash_images.record DIRECTORY SEED STEPS`: the program whose files are watched.

Limits are small here, so that segments are rotated, tables rewritten and snapshots sent within a few hundred
writes.
"""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

from etcray.member import storage
from etcray.member.maintenance import flusher
from etcray_storage.log import log
from etcray_storage.protocol.limits import KIB
from tests.crash_images.workload import run


def main() -> None:
    for owner, name, value in (
        (log, "LOG_PREALLOCATE_ROWS", 4),
        (log, "LOG_JOURNAL_SECONDS", 0.1),
        (storage, "LOG_CATCH_UP_ENTRIES", 25),
        (flusher, "FLUSH_INTERVAL_SECONDS", 0.05),
        (flusher, "LOG_MAINTAIN_SECONDS", 0.02),
        (log.Log, "open", partial(log.Log.open, segment_bytes=24 * KIB, segment_rows=40)),
    ):
        assert hasattr(owner, name), f"there is no {name} in {owner.__name__}"
        setattr(owner, name, value)
    run(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))


if __name__ == "__main__":
    main()
