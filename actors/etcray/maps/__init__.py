"""`Cluster.map`: Ray tasks whose results are committed to the store, so that a job resumes after any crash.

What it promises
----------------
- Each item's result is committed exactly once: in the store by the task that computed it, if its key does not
  exist yet, or with `storage` in a file by the driver.
- With `storage`, the folder alone is the record of the job, and no finished result is deleted unasked.
- The function runs at least once per item: a crash loses the results of the last second or two.
- A run with another function or other items is refused, unless the caller says what to do. Tasks of an
  earlier run can commit nothing once a new one has begun.
- Each call gets what `f.remote(item)` would give it when the item is read.
- A result is committed only if it reads back, with no conversion but those of `json_values.exact`, `values`
  and `batches`.
- A worker runs the code that the driver has, or the job stops.

Modules
-------
    calls, options, errors   the methods of `Cluster`, their arguments, and what they raise
    driver        reads ahead, sizes batches by their duration, retries items, yields results
    inputs        the items of a run, with their keys or hashes; arguments: each serialized by itself
    jobs          one driver at a time; whether the stored results belong to this call
    fingerprints  hashes of functions and items; format1: those of jobs that earlier releases stored
    records       the keys of a job, as protocols of `etcray.client.objects` (pure)
    outputs       how the driver gets the results; results: how other readers do
    encoding      a result to bytes; batches: a batch to results
    schemas       the types of results, and how a job's schema widens (pure); values: a result to its type
    columns       results to Arrow tables; files: those to Parquet files, and which file has which result
    writer        commits, merges and clean-up in a job's folder; folders: its names and bytes
    moving        results from the store, from format 3 or from another folder
    space         a job's share of the quota; deletion and compaction
    pool          Ray tasks or actors; actor: their entry points; printing: what they print
    sources       compares the user's modules in the driver and in a worker
    task          some items, in a worker; causes: its exceptions, on their way to the driver
    draining      `Cluster.drain`: the same pool, over a queue
"""

from etcray.maps.errors import MapChangedError, MapError

__all__ = ["MapChangedError", "MapError"]
