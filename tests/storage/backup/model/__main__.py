"""Runs seeds of the model test of backups."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import nullcontext

from tests.storage.backup.model.planted import PLANTED
from tests.storage.backup.model.scenario import run_seed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.storage.backup.model")
    parser.add_argument("--seed", type=int, help="run this one, and print its events")
    parser.add_argument("--seeds", type=int, default=2000)
    parser.add_argument("--from", dest="first", type=int, default=0)
    parser.add_argument("--planted", choices=PLANTED, help="put this fault back")
    options = parser.parse_args()
    counts, failed = Counter[str](), 0
    with PLANTED[options.planted].patch() if options.planted else nullcontext():
        if options.seed is not None:
            print("\n".join(run_seed(options.seed).events))
            return 0
        for seed in range(options.first, options.first + options.seeds):
            try:
                counts += run_seed(seed).counts
            except Exception as error:
                failed += 1
                print(f"seed {seed}: {type(error).__name__}: {error}", flush=True)
    print(", ".join(f"{name} {number}" for name, number in sorted(counts.items())))
    print(f"{options.seeds} seeds, {failed} failed, {time.process_time():.0f} s of CPU")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
