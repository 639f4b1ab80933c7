"""`python -m tests.cluster.ray_command start ...` is `ray start` without the processes that no test uses.

Each of them takes a second of CPU. Also, a raylet waits 15 s for its dashboard agent to import Ray, and
crashes if a busy machine takes longer. No option of `ray start` changes that, not even fixed ports."""

from __future__ import annotations

import os
import sys
from unittest import mock

from ray._private.node import Node

from etcray.runtime.ray_settings import without_helpers

LEAN = {
    # Actors on a joined Ray have a runtime environment, so they cannot use a prestarted worker.
    "RAY_enable_worker_prestart": "0",
    "RAY_prestart_worker_first_driver": "0",
    # Only the dashboard reads these.
    "RAY_enable_metrics_collection": "0",
    "RAY_task_events_report_interval_ms": "0",
}

OTHER_COMMANDS = ("ray.util.state.state_cli", "ray.dashboard.modules.job.cli", "ray.serve.scripts")
"""`ray` does without these if they cannot be imported. They take half of its start."""

if __name__ == "__main__":
    sys.modules.update(dict.fromkeys(OTHER_COMMANDS))
    from ray.scripts.scripts import main

    if "--include-dashboard=true" in sys.argv:
        sys.exit(main())
    os.environ.update(LEAN)
    with without_helpers(), mock.patch.object(Node, "start_ray_client_server"):
        sys.exit(main())
