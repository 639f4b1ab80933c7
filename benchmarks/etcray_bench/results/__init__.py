"""The results file: all measurements in one DuckDB file.

    duckdb results.duckdb "SELECT experiment, variables, system, median(requests_per_second)
                           FROM measurements GROUP BY ALL ORDER BY ALL"

Reports and comparisons read only this file, so they can be reproduced on any machine. The manual's page
on experiments describes its tables, which are a stable interface.

Rules
-----
- Nothing is aggregated on write. Every repetition is a row; medians and spreads are computed on read.
- Times are in UTC, durations in seconds and latencies in milliseconds. `at_seconds` in every table
  counts from the start of the measurement.
- Each repetition is written in one transaction after it was measured. A killed sweep therefore leaves only
  complete repetitions, and resumes with the missing ones.
- The file is open only while one is written, so it can be read or copied during a sweep. Two sweeps may
  share a file; they wait for each other for a few seconds.
- `variables` is JSON with sorted names, so that equal points have equal text.
- The schema version increases with every change to a table. A newer file is rejected with an error. An older
  file is read as it is, and upgraded when it is written.

    schema        the tables
    store         writing: runs, points, resuming
    reading       loading the objects that reports and comparisons use
    frames        a run as a DataFrame
    messages      a Raft message as a row
    predictions   their table
    environment   the machine and versions of a run
"""
