"""Experiments in a user's Python file."""

from __future__ import annotations

import runpy
import sys
import traceback
from contextvars import ContextVar
from pathlib import Path
from typing import Final

from etcray_bench.errors import LaboratoryError
from etcray_bench.experiments.experiment import Experiment

MODULE_NAME: Final = "etcray_experiment"
_is_loading: Final = ContextVar("is_loading", default=False)


def is_file(name: str) -> bool:
    return name.endswith(".py") or ".py:" in name


def load(source: str) -> Experiment:
    """Load the experiment in `FILE.py`, or `FILE.py:NAME` if the file has several. Raises LaboratoryError."""
    file, _, name = source.rpartition(":") if not source.endswith(".py") else (source, "", "")
    if not Path(file).is_file():
        raise LaboratoryError(f"there is no file {file}")
    sys.path.insert(0, str(Path(file).resolve().parent))  # as for a script: it may import its neighbours
    token = _is_loading.set(True)
    try:
        found = defined_in(runpy.run_path(file, run_name=MODULE_NAME))
    except Exception as error:
        lines = [one.lineno for one in traceback.extract_tb(error.__traceback__) if one.filename == file]
        kind = "" if isinstance(error, LaboratoryError) else f"{type(error).__name__}: "
        raise LaboratoryError(f"{file}{f', line {lines[-1]}' if lines else ''}: {kind}{error}") from error
    finally:
        _is_loading.reset(token)
    if not found:
        raise LaboratoryError(f"{file} defines no experiment: assign an Experiment(...) to a variable")
    if name in found or (not name and len(found) == 1):
        return found[name or next(iter(found))]
    raise LaboratoryError(f"choose an experiment of {file}: {', '.join(f'{file}:{one}' for one in found)}")


def defined_in(namespace: dict[str, object]) -> dict[str, Experiment]:
    """Return the experiments among a module's variables, and one instance of each subclass that it defines,
    by name."""
    found = {thing.name: thing for thing in namespace.values() if isinstance(thing, Experiment)}
    for thing in namespace.values():
        is_own_class = isinstance(thing, type) and thing.__module__ == namespace["__name__"]
        if (
            is_own_class
            and isinstance(thing, type)
            and issubclass(thing, Experiment)
            and "name" in vars(thing)
        ):
            found[thing.name] = found.get(thing.name) or thing()
    return found


def refuse_while_loading() -> None:
    """Refuse `run()` while a file is being loaded: it would run twice, first without the command's flags."""
    if _is_loading.get():
        raise LaboratoryError('call run() under `if __name__ == "__main__":`, or run the file with python')
