"""The entry point of a SQL worker: `python -m etcray_storage.query_worker`. `query.workers.worker` describes
the arguments. A running history starts workers by this name, even after the package was upgraded.

pyarrow and DuckDB import NumPy and pandas if they are installed. That would take half of a worker's start-up
time, and 40 MB. A worker needs neither, so this module hides them.
"""

from __future__ import annotations

import gc

from etcray_storage.support.hidden_packages import hide

if __name__ == "__main__":
    hide("numpy", "pandas")
    gc.disable()  # imports make many objects and little garbage
    from etcray_storage.addons.postgres.adapter import dialect_of
    from etcray_storage.query.workers.worker import main

    gc.freeze()
    gc.enable()
    main(dialect_of)
