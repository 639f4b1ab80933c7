"""How a tester tells running actors what to suffer: by files in a folder that an environment variable names.

    cut-<sender>-<recipient>    while it is there, what one sends to the other is lost: the ids of members in
                                hex, gateways as `gateway0`. A member hears of it at once, and so does a
                                gateway if the file is empty; if it says `silent`, when the cut is over
    clock-<member>              while it is there, that member's clock runs at the rate that it says
    snapshots                   what members write: a byte for each piece of a snapshot that they sent

Cut from A to B alone, what A sends does not reach B. A gateway's call, and a piece of a snapshot, need the
way back as well: with a cut from B to A alone they reach B, and their answers are lost. Both files make a
partition.

Another variable names a mistake of `tests.simulation.mutants` that every member is to make.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

FAULTS_VARIABLE: Final = "ETCRAY_TESTING_FAULTS"
MISTAKE_VARIABLE: Final = "ETCRAY_TESTING_MISTAKE"

ENTRIES_KEPT: Final = 300
"""Of a faulty member's log behind its flushed index; the product keeps `storage.LOG_CATCH_UP_ENTRIES`."""

SILENT: Final = "silent"

LOOK_SECONDS: Final = 0.02
"""How often somebody who waits looks whether a fault is over."""


def member_place(member: int) -> str:
    return f"{member:x}"


def gateway_place(index: int) -> str:
    return f"gateway{index}"


def cut_file(directory: Path, sender: str, recipient: str) -> Path:
    return directory / f"cut-{sender}-{recipient}"


def clock_file(directory: Path, member: int) -> Path:
    return directory / f"clock-{member:x}"


def snapshots_file(directory: Path) -> Path:
    return directory / "snapshots"


def count_snapshots(directory: Path) -> int:
    """Pieces of snapshots that members have sent to each other."""
    file = snapshots_file(directory)
    return file.stat().st_size if file.exists() else 0


async def pass_or_raise(file: Path, error: type[Exception]) -> None:
    """Raises the error if this file cuts the way, at once or, if it is silent, when that is over."""
    try:
        is_silent = file.read_text() == SILENT
    except FileNotFoundError:
        return
    while is_silent and file.exists():
        await asyncio.sleep(LOOK_SECONDS)
    raise error(f"{file} exists, or did when the call was made")
