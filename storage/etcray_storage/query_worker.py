"""Where a worker's process begins: `python -m etcray_storage.query_worker`, with what `query.worker` takes.

A running history starts workers by this name, also after the package was upgraded under it.

pyarrow and DuckDB import NumPy and pandas where they are installed: half of what the start of a worker would
take, and 40 MB, for nothing that a worker needs. Here they find none.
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
    from etcray_storage.query.worker import main

    main()
