"""Ray's private names are used in one module, which has a fallback or an error for each."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest
import ray

from tests.tidy.test_structure import PRODUCT, name_of

HOME = "actors/etcray/runtime/ray_private.py"
PUBLIC_MODULES = (
    "cloudpickle",
    "exceptions",
    "runtime_context",
    "serve.exceptions",
    "serve.get_replica_context",
    "serve.schema",
    "util.metrics",
    "util.scheduling_strategies",
)
EXPORTED = {*ray.__all__, *(f"util.{name}" for name in ray.util.__all__)}
PUBLIC = {"__version__", *(name for name in EXPORTED if not name.startswith("_"))}


def names_of_ray(text: str) -> Iterator[str]:
    """Without `ray.`: what is imported, reached through the name `ray`, or named in a string of one word."""
    for node in ast.walk(ast.parse(text)):
        names = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Attribute) and re.fullmatch(r"[\w.]+", dotted := ast.unparse(node)):
            names = [dotted]
        elif isinstance(node, ast.Constant) and re.fullmatch(r"ray\.(_|core|util)[\w.:]*", str(node.value)):
            names = [str(node.value)]
        yield from (name.removeprefix("ray.") for name in names if name.startswith("ray."))


def private_names(text: str) -> set[str]:
    return {
        name
        for name in names_of_ray(text)
        if name not in PUBLIC and ("._" in name or not name.startswith(PUBLIC_MODULES))
    }


@pytest.mark.slow
def test_private_names_of_ray_are_in_one_module() -> None:
    texts = {name_of(path): text for path in PRODUCT if re.search(r"\bray\b", text := path.read_text())}
    found = {name: private for name, text in texts.items() if (private := private_names(text))}
    assert found.pop(HOME)
    assert not found, f"move them to {HOME}, or list them here if Ray documents them"


@pytest.mark.parametrize(
    "line",
    [
        "import ray._private.worker as worker",
        "from ray._private import services",
        "from ray import _raylet",
        "from ray.util.client import ray",
        "from ray.core.generated import autoscaler_pb2",
        "core = ray._raylet",
        "ray.worker.global_worker",
        "ray.exceptions._secret",
        "import_module('ray._private.state')",
    ],
)
def test_a_private_name_is_seen_however_it_is_reached(line: str) -> None:
    assert private_names(line)
