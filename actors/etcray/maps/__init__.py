"""`Cluster.map`: Ray tasks whose results are committed to the store, so that a job resumes after any crash.

What it promises
----------------
- Each item's result is committed exactly once, by the task that computed it, if its key does not exist yet.
- The function runs at least once per item: a crash loses the results of about the last second of each task.
- A run with another function or other items is refused, unless the caller says what to do. Tasks of an
  earlier run can commit nothing once a new one has begun.
- Each call gets what `f.remote(item)` would give it when the item is read.
- A result is committed only if it reads back, with no conversion but those of `json_values.exact`.
- A worker runs the code that the driver has, or the job stops.

Modules
-------
    calls, options, errors   the methods of `Cluster`, their arguments, and what they raise
    driver        reads ahead, sizes batches by their duration, retries items, yields results
    inputs        the items of a run, with their keys or hashes; arguments: each serialized by itself
    jobs          one driver at a time; whether the stored results belong to this call
    fingerprints  hashes of functions and items; format1: those of jobs that earlier releases stored
    records       the keys of a job, as protocols of `etcray.client.objects` (pure)
    results       results to bytes and files; space: deletion and compaction
    pool          Ray tasks or actors; actor: their entry points; output: what they print
    sources       compares the user's modules in the driver and in a worker
    task          one batch, in a worker; causes: its exceptions, on their way to the driver
    draining      `Cluster.drain`: the same pool, over a queue
"""

from etcray.maps.errors import MapChangedError, MapError

__all__ = ["MapChangedError", "MapError"]
