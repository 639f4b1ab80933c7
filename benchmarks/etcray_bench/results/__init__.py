"""The results file: all measurements in one DuckDB file.

    duckdb results.duckdb "SELECT experiment, variables, system, median(requests_per_second)
                           FROM measurements GROUP BY ALL ORDER BY ALL"

Reports and comparisons read only this file, so they can be reproduced on any machine. These tables are its
stable interface:

    schema_version   one row: the schema version
    runs             one row per sweep: its parameters and environment
    points           one row per combination of variables; a failed one has its error
    samples          one row per repetition on one system: counts, rate, latencies, the whole histogram
    roles            per sample and role (leader, followers, gateway ...): CPU seconds and resident bytes
    series           per sample: responses in each time slice, for timelines
    events           per sample: injected faults and other events, with their time
    figures          per sample: experiment-specific numbers (a pause, a start time); names include units.
                     Those named machine.* say how busy the machines and the load generators were
    conditions       per sample: every option of its cluster and its load, defaults included
    predictions      per run and point: what the model expects; only in files that have any
    measurements     a view: samples with the experiment and the variables of their points

Rules
-----
- Nothing is aggregated on write. Every repetition is a row; medians and spreads are computed on read.
- Times are in UTC, durations in seconds and latencies in milliseconds. `at_seconds` in series and events
  counts from the start of the measurement.
- Each repetition is written in one transaction after it was measured. A killed sweep therefore leaves only
  complete repetitions, and resumes with the missing ones.
- The file is open only while one is written, so it can be read or copied during a sweep. Two sweeps may
  share a file; they wait for each other for a few seconds.
- `variables` is JSON with sorted names, so that equal points have equal text.
- The schema version increases with every change to a table. A newer file is rejected with an error. There is
  no migration: read an old file with the version that wrote it, which each run records (`commit`).

    schema        the tables
    store         writing: runs, points, resuming
    reading       loading the objects that reports and comparisons use
    frames        a run as a DataFrame
    predictions   their table
    environment   the machine and versions of a run
"""
