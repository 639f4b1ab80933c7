"""Runs seeds of the control plane's simulation."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import nullcontext

from tests.simulation.control_plane.planted import PLANTED
from tests.simulation.control_plane.scenario import run_seed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.control_plane")
    parser.add_argument("--seed", type=int, help="run this one, and print its events")
    parser.add_argument("--seeds", type=int, default=2000)
    parser.add_argument("--from", dest="first", type=int, default=0)
    parser.add_argument("--planted", choices=PLANTED, help="put this fault back")
    parser.add_argument("--patient", action="store_true", help="Ray lists nodes that are cut off or gone")
    options = parser.parse_args()
    counts, failed, began = Counter[str](), 0, time.process_time()
    with PLANTED[options.planted].patch if options.planted else nullcontext():
        if options.seed is not None:
            print("\n".join(run_seed(options.seed, is_patient=options.patient).world.events))
            return 0
        for seed in range(options.first, options.first + options.seeds):
            try:
                scenario = run_seed(seed, is_patient=options.patient)
            except Exception as error:
                failed += 1
                print(f"seed {seed}: {type(error).__name__}: {error}", flush=True)
            else:
                counts += scenario.counts + Counter({"simulated seconds": int(scenario.world.time)})
    print(", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    print(f"{options.seeds} seeds, {failed} failed, {time.process_time() - began:.0f} s of CPU")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
