"""`python -m tests.cluster.ray_command start ...` is `ray start`, with agents that start at once.

A raylet waits 15 s for its dashboard agent to import Ray, and crashes if a busy machine takes longer. No
option of `ray start` changes that, not even fixed ports."""

from __future__ import annotations

import sys
from contextlib import nullcontext

from ray.scripts.scripts import main

from etcray.runtime.ray_settings import with_idle_agents

if __name__ == "__main__":
    with nullcontext() if "--include-dashboard=true" in sys.argv else with_idle_agents():
        sys.exit(main())
