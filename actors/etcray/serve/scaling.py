"""An autoscaling policy for a deployment that consumes a queue."""

from __future__ import annotations

import logging
import math
import threading
import time
from typing import Any, Final

from etcray.client import Client
from etcray.serve.connecting import connector
from etcray.support.durations import Seconds, to_seconds

STALE_SECONDS: Final = 10.0
"""A count is used for this long after the next one was due."""
REPORT_SECONDS: Final = 30.0


class QueuePolicy:
    """Asks for one replica per `target_ongoing_requests` tasks that are ready, due or running. While the
    store cannot be read, the number of replicas stays as it is.

    Its arguments are the `policy_kwargs`. `options` say how to reach the store, as in `adapter_config`."""

    def __init__(self, queue_name: str, poll_interval_s: Seconds = 1.0, **options: Any) -> None:
        poll_interval_s = to_seconds(poll_interval_s)
        if not 0 < poll_interval_s < math.inf:
            raise ValueError(f"poll_interval_s must be above 0 seconds, not {poll_interval_s!r}")
        self._name, self._interval = queue_name, poll_interval_s
        self._connect = connector(options, ("queue_name", "poll_interval_s"))
        self._client: Client | None = None
        self._reader: threading.Thread | None = None
        self._began_at = self._reported_at = -math.inf
        self._counted = 0, -math.inf
        """The number of tasks, and when it was read."""

    def __call__(self, context: Any) -> tuple[float, dict[str, Any]]:
        """Runs on the loop of Serve's controller, so a thread reads the store. Each reading has its own,
        because Serve drops a policy without telling it."""
        now = time.monotonic()
        if now >= self._began_at + self._interval and not (self._reader and self._reader.is_alive()):
            self._began_at = now
            self._reader = threading.Thread(target=self._read, name="etcray-queue-policy", daemon=True)
            self._reader.start()
        count, counted_at = self._counted
        if now > counted_at + self._interval + STALE_SECONDS:
            return context.target_num_replicas, {}
        load = count + context.total_num_requests
        return load / context.config.get_target_ongoing_requests(), {"tasks": count}

    def _read(self) -> None:
        try:
            self._client = self._client or self._connect()
            stats = self._client.queue(self._name).stats()
            self._counted = stats.ready + stats.active, time.monotonic()
        except Exception as error:
            client, self._client = self._client, None  # the cluster may return with other endpoints
            if client is not None:
                client.close()
            if time.monotonic() >= self._reported_at + REPORT_SECONDS:
                self._reported_at = time.monotonic()
                logging.getLogger("ray.serve").warning(
                    "autoscaling cannot read the etcray queue %r: %s", self._name, error
                )
