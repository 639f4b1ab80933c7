"""This released command now runs `etcray experiment run query-cost`."""

from etcray_bench.released_commands import run

if __name__ == "__main__":
    run("query_cost")
