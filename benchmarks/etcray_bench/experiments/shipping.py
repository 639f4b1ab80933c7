"""A user's functions as bytes, for load generators in other processes and on other Ray nodes."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType
from typing import Final

import cloudpickle  # type: ignore[import-untyped]

from etcray_bench.errors import LaboratoryError

PICKLE_BYTES_MAX: Final = 64 * 2**20


def pickled(thing: object) -> bytes:
    """Modules in the directory of the script or notebook are included, because other nodes do not have them.
    Installed packages are only named. Raises LaboratoryError."""
    registered = cloudpickle.list_registry_pickle_by_value()
    local = [module for module in _local_modules() if module.__name__ not in registered]
    for module in local:
        cloudpickle.register_pickle_by_value(module)
    try:
        data: bytes = cloudpickle.dumps(thing)
    except Exception as error:
        raise LaboratoryError(
            f"the workload cannot be sent to the load generators: {error}. Create locks, files and "
            "connections inside the function, and keep them in attributes of the worker"
        ) from error
    finally:
        for module in local:
            cloudpickle.unregister_pickle_by_value(module)
    if len(data) > PICKLE_BYTES_MAX:
        raise LaboratoryError(f"the workload and its data have {len(data):,} bytes; the limit is 64 MiB")
    return data


def _local_modules() -> list[ModuleType]:
    """Top-level modules and packages that were imported from the working directory or the script's."""
    installed = (Path(sys.prefix) / sys.platlibdir, Path(sys.base_prefix) / sys.platlibdir)
    directories = {Path(path).resolve() for path in ("", *sys.path[:1])}
    found = []
    for name, module in list(sys.modules.items()):
        if "." in name or name == "__main__" or name in ("etcray", "etcray_bench", "etcray_storage"):
            continue
        attributes = getattr(module, "__dict__", {})
        # A package has the directories of its modules; a namespace package has no file.
        places = list(attributes.get("__path__") or [attributes.get("__file__") or ""])[:1]
        home = Path(places[0]).resolve().parent if any(places) else None
        is_local = home in directories and not any(home.is_relative_to(one) for one in installed if home)
        if is_local and attributes.get("__name__") == name:
            found.append(module)
    return found
