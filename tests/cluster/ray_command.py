"""`python -m tests.cluster.ray_command start ...` is `ray start`, with agents that start at once.

A raylet waits 15 s for its dashboard agent to import Ray, and crashes if a busy machine takes longer. No
option of `ray start` changes that, not even fixed ports."""

from __future__ import annotations

import sys

from ray.scripts.scripts import main

from etcray.launching.ray_settings import _with_idle_agents

if __name__ == "__main__":
    with _with_idle_agents("--include-dashboard=true" not in sys.argv):
        sys.exit(main())
