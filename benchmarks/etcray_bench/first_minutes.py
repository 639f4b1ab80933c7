"""This released command now runs `etcray experiment run first-minutes`."""

from etcray_bench.released_commands import run

if __name__ == "__main__":
    run("first_minutes")
