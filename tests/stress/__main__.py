"""Exits with 1 at the first failure, and keeps that round's directory."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
import traceback
from itertools import count
from pathlib import Path

from tests.stress.activities import ACTIVITIES
from tests.stress.plan import draw
from tests.stress.rounds import Round
from tests.stress.served import OWN_PROGRAM

ROUND_SECONDS = 240


def main() -> int:
    names = [activity.name for activity in ACTIVITIES]
    parser = argparse.ArgumentParser(prog="python -m tests.stress", description=__doc__)
    parser.add_argument("--seconds", type=float, default=3_600, help="no round begins after so long")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--first-round", type=int, default=1, help="to repeat a round that failed")
    parser.add_argument(
        "--only", nargs="+", choices=names, default=names, metavar="ACTIVITY", help=", ".join(names)
    )
    parser.add_argument("--program", help="the `etcray` command of another version")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    activities = [activity for activity in ACTIVITIES if activity.name in arguments.only]
    program = [arguments.program] if arguments.program else OWN_PROGRAM
    began = time.monotonic()
    for number in count(arguments.first_round):
        if (left := arguments.seconds - (time.monotonic() - began)) <= 0:
            break
        plan = draw(f"{arguments.seed}.{number}")
        print(f"round {number}, {plan.small_keys:,} small keys: {' '.join(plan.arguments())}", flush=True)
        directory, one = Path(tempfile.mkdtemp(prefix="etcray-stress-")), Round(plan, activities)
        try:
            one.run(directory, min(left, ROUND_SECONDS), program)
        except Exception:
            traceback.print_exc()
            print(f"FAILED: see {directory}; repeat it with --seed {arguments.seed} --first-round {number}")
            return 1
        finally:
            print(one.report(), flush=True)
        shutil.rmtree(directory)
    print(f"passed after {time.monotonic() - began:.0f} s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
