"""All experiments, by name."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment
from etcray_bench.experiments.files import defined_in

MODULES: Final = (
    "performance",
    "loads",
    "keys",
    "faults",
    "geo",
    "overload",
    "start",
    "footprint",
    "disk_writes",
    "data_size",
    "parts",
    "versus_etcd",
    "versus_etcd_watch",
    "versus_etcd_history",
    "versus_redis",
    "versus_celery",
    "history_costs",
    "query_costs",
    "ten_questions",
    "follow",
    "survey.experiment",
    "calibration",
)
"""The modules are in the order of `etcray experiment list`."""


def experiments() -> dict[str, Experiment]:
    """One instance of each built-in experiment, by name."""
    found: dict[str, Experiment] = {}
    for module_name in MODULES:
        module = import_module(f"etcray_bench.catalog.{module_name}")
        found |= defined_in(vars(module))
    for experiment in found.values():
        experiment.is_built_in = True
    return found


def find(name: str) -> Experiment:
    """Raises LaboratoryError if there is none of that name."""
    known = experiments()
    if name not in known:
        raise LaboratoryError(
            f"there is no experiment {name!r}; there are {', '.join(known)}, or give a FILE.py"
        )
    return known[name]
