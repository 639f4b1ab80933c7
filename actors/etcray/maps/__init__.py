"""`Cluster.map`: Ray tasks whose results are committed to the store, so that a job resumes after any crash.

What it promises
----------------
- Each item's result is committed exactly once: in the store by the task that computed it, if its key does not
  exist yet, or with `storage` in a file by the driver.
- With `storage`, the folder alone is the record of the job, and no finished result is deleted unasked.
- The function runs at least once per item: a crash loses the results of the last second or two.
- An item never fails, or uses a retry, because another has killed or broken their process.
- A run with another function or other items is refused, unless the caller says what to do. Tasks of an
  earlier run can commit nothing once a new one has begun.
- A job whose stored hash has an older format is never taken for changed, so no run discards it.
- Each call gets what `f.remote(item)` would give it when the item is read, except that a view of a
  tensor comes without the rest of that tensor.
- A result is committed only if it reads back, with no conversion but those of `json_values.exact`, `values`
  and `batches`.
- A result that the store takes is also taken with `storage`, and returned equal, except that dates,
  times, decimals and arrays can keep their types.
- With `rate`, the calls keep the bound of `workers.pacing`, also from one run to the next.
- A worker runs the code that the driver has, with the values that it has hashed, or the job stops.

Modules
-------
    calls, options, errors   the methods of `Cluster`, their arguments, and what they raise
    running/      the driver's loop
    opening/      whether a run resumes, begins, restarts or is refused
    identity/     hashes of code and items
    workers/      the user's function in Ray tasks or actors
    tables/       results to typed columns
    folder/       those columns in Parquet files
    records       the keys of a job, as protocols of `etcray.client.objects` (pure)
    encoding      a result to bytes
    results       reads results without the function
    notes         prints notes about a job
    deleting      deletes a job
    space         a job's share of the quota, and compaction on request
"""

from etcray.maps.errors import MapChangedError, MapError

__all__ = ["MapChangedError", "MapError"]
