"""What the PostgreSQL port adds to a query, compared with POST /sql.

    python -m etcray_bench.postgres_latency          # needs psycopg

Both ways ask one cluster alternately, each over a connection that stays open, and get their rows as Python
values. The figure is the median of the differences between neighbouring queries.
"""

from __future__ import annotations

import http.client
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from typing import Any, Final

import psycopg

from etcray import Cluster
from etcray.config.gateways import free_ports
from etcray_bench import failures

KEYS: Final = 1_000
PAIRS: Final = 60
WARM_UP_PAIRS: Final = 5
HOST: Final = "127.0.0.1"
QUERIES: Final = {
    "SELECT 1": "SELECT 1",
    "100 rows": "SELECT key_text, value_text, mod_revision, committed_at FROM history LIMIT 100",
    "1,000 rows": "SELECT key_text, value_text, mod_revision, committed_at FROM history",
}


def compare(ways: list[Callable[[str], list[Any]]], sql: str) -> str:
    times: list[list[float]] = [[], []]
    for pair in range(WARM_UP_PAIRS + PAIRS):
        for way in (0, 1) if pair % 2 else (1, 0):
            began_at = time.perf_counter()
            ways[way](sql)
            times[way].append((time.perf_counter() - began_at) * 1000)
    over_http, over_port = (one[WARM_UP_PAIRS:] for one in times)
    added = statistics.median(port - web for web, port in zip(over_http, over_port, strict=True))
    medians = f"/sql {statistics.median(over_http):.1f} ms, port {statistics.median(over_port):.1f} ms"
    return f"{medians}, added {added:+.1f} ms"


def main() -> None:
    web_port, sql_port = free_ports(2, HOST)
    with (
        failures.Watch(),
        tempfile.TemporaryDirectory(prefix="etcray-postgres-") as directory,
        Cluster.launch(
            nodes=1,
            name="postgres-latency",
            data_dir=directory,
            listen=f"{HOST}:{web_port}",
            listen_sql=f"{HOST}:{sql_port}",
        ) as cluster,
        cluster.client() as kv,
        psycopg.connect(host=HOST, port=sql_port, autocommit=True, prepare_threshold=None) as port,
    ):
        for number in range(KEYS):
            kv.put(f"/jobs/{number}", "x" * 100)
        kv.sql("SELECT 1")  # waits for the history to start
        web = http.client.HTTPConnection(HOST, web_port)

        def over_http(sql: str) -> list[Any]:
            web.request("POST", "/sql", json.dumps({"query": sql}))
            return list(json.load(web.getresponse())["rows"])

        for name, sql in QUERIES.items():
            print(f"{name}: {compare([over_http, lambda sql: port.execute(sql.encode()).fetchall()], sql)}")
        web.close()


if __name__ == "__main__":
    main()
