"""Divides what `--long` adds among the parts of `.ci/long`. As a program, it prints their names."""

from __future__ import annotations

from typing import Final

PARTS: Final = {
    "jobs": (
        "examples/test_jobs.py",
        "examples/test_sql_tools.py::test_ray_data",
        "cluster/test_dashboard.py",
        "maps/test_map",
    ),
    "results": ("maps/test_object_stores.py",),
    "hosts": (
        "cluster/test_autoscaling.py",
        "cluster/test_kuberay.py",
        "cluster/test_history_copies.py",
        "cluster/test_passive_listener.py",
    ),
    "changes": ("cluster/test_churn.py::test_one_change",),
    "backup-model": ("storage/backup/model/",),
    "backups": ("storage/backup/",),
    "churn": ("cluster/test_churn.py",),
    "consistency": ("consistency/", "cluster/test_watch_guarantees.py", "cluster/test_membership.py"),
    "clients": (
        "cluster/test_client_libraries.py",
        "cluster/test_etcdctl",
        "storage/kubernetes/",
        "gateway/postgres/",
    ),
    "versions": ("compiled/", "upgrade/", "examples/test_installing.py::test_dependency_floors"),
    "installing": ("examples/test_installing.py",),
    "laboratory": ("benchmarks/laboratory/", "examples/test_own_experiment.py"),
    "experiments": (
        "examples/test_measurements.py::test_experiments_and_reports",
        "examples/test_measurements.py::test_a_sweep",
        "examples/test_measurements.py::test_chosen_rows",
    ),
    "figures": ("examples/test_measurements.py",),
    "prediction": ("examples/test_network_and_prediction.py",),
    "manual": ("examples/",),
    "rest": ("",),
}
"""A test is in the first part that has the beginning of its name, so none is left out."""

BY_HAND: Final = "[printed]"
"""Ends the names of the measurements behind published figures, which take hours at their printed size. The
part `figures` runs the same commands smaller."""


def part_of(test: str) -> str | None:
    if test.endswith(BY_HAND):
        return None
    return next(part for part, names in PARTS.items() if test.removeprefix("tests/").startswith(names))


if __name__ == "__main__":
    print(*PARTS)
