"""This released command now runs `etcray experiment run follow-lag`."""

from etcray_bench.released_commands import run

if __name__ == "__main__":
    run("follow_lag")
