"""A mistake in the choice of compiled modules that the compiler accepts, and that fails only at run time."""

import inspect
import pkgutil
from importlib import import_module
from pathlib import Path


def is_marked(kind):
    first_line = Path(inspect.getfile(kind)).read_text().partition("\n")[0]
    return first_line.startswith("# etcray:") and "compiled" in first_line


def may_inherit(kind, base):
    return is_marked(kind) == is_marked(base) or "allow_interpreted_subclasses" in inspect.getsource(base)


def test_a_class_and_its_bases_are_all_compiled_or_all_interpreted():
    crossing, seen = [], 0
    for package in ("etcray.gateway", "etcray.member", "etcray_storage.machine", "etcray_storage.mvcc"):
        for found in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            for _, kind in inspect.getmembers(import_module(found.name), inspect.isclass):
                if kind.__module__ == found.name and not issubclass(kind, Exception):
                    bases = [base for base in kind.__bases__ if base.__module__.startswith("etcray")]
                    crossing += [(kind, base) for base in bases if not may_inherit(kind, base)]
                    seen += sum(map(is_marked, bases))
    assert seen
    assert crossing == [], str(crossing)
