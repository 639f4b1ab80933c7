"""How many Kubernetes objects a second one SQL query decodes.

    python -m etcray_bench.kubernetes_decoding tests/storage/kubernetes/recorded.jsonl

The object is the largest in the file: a Deployment that a real API server stored. Queries run in a real
worker over Parquet parts, so reading the rows and parsing the JSON are included.
Nothing is cached between rows.
"""

from __future__ import annotations

import base64
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import pyarrow as pa

from etcray_storage.history import HistoryBatch, HistoryStore, Retention
from etcray_storage.history.rows import ROWS_SCHEMA, empty_sides
from etcray_storage.kubernetes import decoding
from etcray_storage.query.messages import Query
from etcray_storage.query.pool import QueryPool

KEYS: Final = 100
VERSIONS: Final = 100
REPETITIONS: Final = 3
QUERY: Final = "SELECT count(value_json->>'$.spec.replicas') FROM history"


def fill(store: HistoryStore, value: bytes) -> None:
    for version in range(1, VERSIONS + 1):
        rows = [
            (
                version + 1,
                sub,
                b"/registry/deployments/shop/web%d" % sub,
                value,
                2,
                version,
                0,
                False,
                version,
                "",
            )
            for sub in range(KEYS)
        ]
        table = pa.table(list(map(list, zip(*rows, strict=True))), schema=ROWS_SCHEMA)
        store.append(HistoryBatch(version, version + 1, table, []))
    store.seal()


def objects_per_second(store: HistoryStore, pool: QueryPool) -> float:
    snapshot = store.snapshot()
    try:
        begun = time.perf_counter()
        answer = pool.run(Query("decoding", QUERY), snapshot, empty_sides())
        seconds = time.perf_counter() - begun
    finally:
        snapshot.release()
    if answer.error_code or pa.ipc.open_stream(answer.arrow).read_all()[0].to_pylist() != [KEYS * VERSIONS]:
        sys.exit(f"not every object was decoded {answer.error_message}")
    return KEYS * VERSIONS / seconds


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    records = map(json.loads, Path(sys.argv[1]).read_text().splitlines())
    value = max((base64.b64decode(record["value"] or "") for record in records), key=len)
    with tempfile.TemporaryDirectory(prefix="etcray-kubernetes-") as directory:
        store = HistoryStore.open(Path(directory), "benchmark", Retention(), lambda: 0)
        pool = QueryPool(Path(directory), workers=1)
        try:
            fill(store, value)
            _, *rates = (objects_per_second(store, pool) for _ in range(1 + REPETITIONS))
        finally:
            pool.close()
            store.close()
    build = "not compiled" if decoding.__file__.endswith(".py") else "compiled"
    print(
        f"{statistics.median(rates):,.0f} objects of {len(value):,} bytes a second "
        f"({min(rates):,.0f} to {max(rates):,.0f}; {build})"
    )


if __name__ == "__main__":
    main()
