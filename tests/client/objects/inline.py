"""`Cluster.map` without Ray: tasks run in the test's own thread, one at a time."""

from __future__ import annotations

from ray import cloudpickle

from etcray.client import Client
from etcray.maps.calls import Programs
from etcray.maps.options import is_worker_class


class InlinePool:
    size = 1

    def __init__(self, access, label, function, make_handler, most, values=None, concurrency=None):
        self._handler = make_handler(function() if is_worker_class(function) else function, lambda: None)
        self._tasks = []

    @property
    def running(self):
        return len(self._tasks)

    def has_room(self, backlog):
        return not self._tasks

    def submit(self, work, tag):
        self._tasks.append((cloudpickle.loads(cloudpickle.dumps(work)), tag))  # as Ray would

    def collect(self, seconds):
        tasks, self._tasks = self._tasks, []
        return [(tag, self._handler(work)) for work, tag in tasks]

    def close(self):
        self._tasks.clear()


class InlinePrograms(Programs):
    """Needs `InlinePool` in place of the driver's `Pool`."""

    def __init__(self, endpoints):
        self._endpoints = endpoints

    def client(self, timeout=5.0, user=None, password=None):
        return Client(self._endpoints, timeout)

    def _ray_access(self, ray_options):
        return None
