"""The entry point of a SQL worker: `python -m etcray_storage.query_worker`. `query.workers.worker` describes
the arguments. A running history starts workers by this name, even after the package was upgraded.

pyarrow and DuckDB import NumPy and pandas if they are installed. That would take half of a worker's start-up
time, and 40 MB. A worker needs neither, so this module hides them.
"""

from __future__ import annotations

import sys
from importlib.abc import MetaPathFinder


class _Hidden(MetaPathFinder):
    def find_spec(self, name: str, *_: object) -> None:
        if name in ("numpy", "pandas"):
            raise ModuleNotFoundError(f"workers do without {name}", name=name)


if __name__ == "__main__":
    sys.meta_path.insert(0, _Hidden())
    from etcray_storage.query.workers.worker import main

    main()
