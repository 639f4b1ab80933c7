"""This released command now runs `etcray experiment run parts`."""

from etcray_bench.released_commands import run

if __name__ == "__main__":
    run("log_cost")
