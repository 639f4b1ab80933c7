"""`Cluster.map`: Ray tasks whose results are committed to the store, so that a job resumes after any crash.

What it promises
----------------
- Each item's result is committed exactly once, by the task that computed it, if its key does not exist yet.
- The function runs at least once per item: a crash loses the results of about the last second of each task.
- A run with another function or other items is refused, unless the caller says what to do. Tasks of an
  earlier definition can commit nothing after that.

Modules
-------
    driver        submits batches, sizes them by their duration, retries crashes, shows progress
    task          one batch, in a Ray worker
    records       the keys of a job, as protocols of `etcray.client.objects` (pure)
    fingerprints  hashes of a function and of its input that are the same in every process
"""

from etcray.maps.records import MapChangedError, MapError

__all__ = ["MapChangedError", "MapError"]
