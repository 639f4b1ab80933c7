"""This released command now runs `etcray experiment run postgres-latency`."""

from etcray_bench.released_commands import run

if __name__ == "__main__":
    run("postgres_latency")
