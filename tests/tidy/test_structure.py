"""The structure of the source, as rules that a test can check."""

from __future__ import annotations

import ast
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Set
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SOURCES = sorted(
    path
    for top in ("actors", "storage", "tests", "benchmarks")
    for path in (ROOT / top).rglob("*.py")
    if not path.name.endswith("_pb2.py")
)
PRODUCT = [
    path for path in SOURCES if any(path.is_relative_to(ROOT / top) for top in ("actors/etcray", "storage"))
]


RELATIVE = "."
"""Stands for what a relative import names."""

FUNCTION_LINES_MAX = 80


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def module_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    if parts[0] in ("actors", "storage", "benchmarks"):
        parts = parts[1:]
    if parts[-1] == "__init__":
        parts = parts[:-1]
    return ".".join(parts)


BENCHMARKS = [path for path in SOURCES if path.is_relative_to(ROOT / "benchmarks")]
MODULES = {module_of(path): path for path in (*PRODUCT, *BENCHMARKS)}


class Source(NamedTuple):
    """What the rules ask of a file. Trees are not kept: so many objects slow down everything."""

    text: str
    essay: str
    imports: frozenset[str]
    imports_at_start: frozenset[str]
    """Without those inside functions or under a condition."""
    functions: tuple[tuple[str, int], ...]
    """With their lengths in lines."""
    classes_with_options: tuple[str, ...]


@cache
def source_of(path: Path) -> Source:
    text = path.read_text()
    tree = ast.parse(text)
    nodes = list(ast.walk(tree))
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return Source(
        text,
        ast.get_docstring(tree) or "",
        frozenset(imports_in(nodes)),
        frozenset(imports_in(tree.body)),
        tuple((node.name, (node.end_lineno or node.lineno) - node.lineno + 1) for node in functions),
        tuple(node.name for node in nodes if isinstance(node, ast.ClassDef) and node.keywords),
    )


def imports_in(nodes: Iterable[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None and node.level == 0:
            submodules = {f"{node.module}.{alias.name}" for alias in node.names} & MODULES.keys()
            yield from submodules
            if len(submodules) < len(node.names):
                yield node.module
        elif isinstance(node, ast.ImportFrom):
            yield RELATIVE


def traits_of(path: Path) -> list[str]:
    """What a module says of itself in its first line: that it is pure, or compiled in an installation."""
    mark, _, traits = source_of(path).text.partition("\n")[0].partition(": ")
    return traits.split(", ") if mark == "# etcray" else []


def importers(paths: Iterable[Path], packages: set[str]) -> list[str]:
    """Those that import any of these."""
    return [
        name_of(path) for path in paths if {name.split(".")[0] for name in source_of(path).imports} & packages
    ]


def test_imports_are_absolute() -> None:
    assert not [name_of(path) for path in PRODUCT if RELATIVE in source_of(path).imports]


def test_storage_never_imports_actors() -> None:
    storage = [path for path in PRODUCT if path.is_relative_to(ROOT / "storage")]
    assert not importers(storage, {"etcray", "ray", "asyncio", "grpc", "httpunk"})


def test_the_product_never_imports_the_laboratory() -> None:
    assert not importers(PRODUCT, {"etcray_bench"})


def test_what_is_compiled_defines_no_message() -> None:
    """A compiled module passes over the options of a class, such as msgspec's `array_like` and `tag`."""
    compiled = [path for path in SOURCES if "compiled" in traits_of(path)]
    assert compiled
    assert not [(name_of(path), name) for path in compiled for name in source_of(path).classes_with_options]


def test_duckdb_is_imported_only_by_the_engines() -> None:
    engines = [
        f"storage/etcray_storage/{name}.py"
        for name in ("files/engine", "query/engine", "query/views/exported")
    ]
    assert importers(PRODUCT, {"duckdb"}) == engines


def test_ray_is_imported_only_by_shells() -> None:
    shells = {"actor.py", "cluster.py", "launch.py", "ray.py", "adapter.py", "replica.py", "host.py"}
    shells |= {"autoscaler.py", "ray_connection.py", "ray_deaths.py", "ray_runtime.py", "ray_settings.py"}
    assert not importers([path for path in PRODUCT if path.name not in shells], {"ray"})


def test_the_http_library_is_imported_by_its_engine() -> None:
    assert importers(PRODUCT, {"httpunk", "zttp", "h2"}) == ["actors/etcray/gateway/http/http1.py"]


def test_pure_modules_do_no_io_and_read_no_clock() -> None:
    banned = {"os", "time", "datetime", "socket", "threading", "asyncio", "ray", "grpc", "pathlib", "uuid"}
    pure = [path for path in PRODUCT if "pure" in traits_of(path)]
    assert all(
        path in pure
        for package in ("actors/etcray/raft", "storage/etcray_storage/machine")
        for path in (ROOT / package).glob("[!_]*.py")
    )
    assert not importers(pure, banned)
    calls = (" open(", " random.random(", " random.randint(", " random.choice(", " random.uniform(")
    assert not [(name_of(path), call) for path in pure for call in calls if call in source_of(path).text]


def imports_in_cycles(imports: Mapping[str, Set[str]]) -> set[str]:
    """Each import from which further imports lead back to the importer, as `importer -> imported`."""

    @cache
    def reached_from(module: str) -> set[str]:
        reached, waiting = set(), [module]
        while waiting:
            new = imports.get(waiting.pop(), set()) - reached
            reached |= new
            waiting += new
        return reached

    return {
        f"{module} -> {other}"
        for module, others in imports.items()
        for other in others
        if other != module and module in reached_from(other)
    }


def test_there_is_no_import_cycle() -> None:
    """Imports inside functions and under TYPE_CHECKING count."""
    assert imports_in_cycles({module: source_of(path).imports for module, path in MODULES.items()}) == set()


def imports_between_packages(imports: Mapping[str, Set[str]]) -> dict[str, set[str]]:
    """For each package, the packages of the same parent that any module below it imports from."""
    packages = {module.rpartition(".")[0] for module in imports}
    found: dict[str, set[str]] = {}
    for module, others in imports.items():
        for other in others:
            ours, theirs = module.split("."), other.split(".")
            for depth in range(1, min(len(ours), len(theirs)) + 1):
                if ours[:depth] != theirs[:depth]:
                    importer, imported = ".".join(ours[:depth]), ".".join(theirs[:depth])
                    if {importer, imported} <= packages:
                        found.setdefault(importer, set()).add(imported)
                    break
    return found


ADDONS = ("etcray.addons", "etcray_storage.addons")
OPTIONAL = (*ADDONS, "etcray.maps", "etcray.serve")
ENTRY_POINTS = ("etcray.gateway.actor", "etcray.history.actor", "etcray_storage.query_worker")
"""They hand the add-ons in. They cannot move to a higher layer, because their names are released."""


def imports_by_layer(module):
    imports = source_of(MODULES[module]).imports
    return {one for one in imports if not (module in ENTRY_POINTS and one.startswith(ADDONS))}


def test_the_core_never_imports_what_is_optional():
    users = (*OPTIONAL, "etcray.cli", "etcray.cluster", "etcray.testing", "etcray_bench")
    core = [module for module in MODULES if not module.startswith(users)]
    assert not [(one, other) for one in core for other in imports_by_layer(one) if other.startswith(OPTIONAL)]


WITH_PACKAGE_CYCLES = ("etcray.member.",)
"""`member.consensus` holds the whole path of a put. So it has both `calls`, which uses the other folders, and
the driver and the applier, which they use. Its modules have no cycle."""


def test_there_is_no_cycle_between_packages() -> None:
    imports = {module: imports_by_layer(module) for module in MODULES}
    found = imports_in_cycles(imports_between_packages(imports))
    assert not [one for one in found if not one.startswith(WITH_PACKAGE_CYCLES)]


def test_a_package_cycle_is_found_although_its_modules_have_none() -> None:
    imports = {
        "top.a.deep.one": {"top.b.one", "top.plain", "json"},
        "top.a.two": set(),
        "top.b.one": {"top.c.one"},
        "top.b.two": {"top.a.two"},
        "top.c.one": set(),
    }
    assert not imports_in_cycles(imports)
    assert imports_in_cycles(imports_between_packages(imports)) == {"top.a -> top.b", "top.b -> top.a"}


LAYERS = (
    "cli testing",
    "addons serve",
    "cluster",
    "operations",
    "launching maps",
    "supervisor",
    "config",
    "gateway history member",
    "client",
    "sql transport",
    "runtime",
    "health",
    "protocol",
    "raft",
    "own_release support",
    "errors",
)


def test_packages_import_only_from_lower_layers() -> None:
    layer = {name: number for number, names in enumerate(LAYERS) for name in names.split()}
    imports = {
        (module.split(".")[1], other.split(".")[1], module)
        for module in MODULES
        for other in imports_by_layer(module)
        if module.startswith("etcray.") and other.startswith("etcray.")
    }
    assert not [(module, to) for home, to, module in imports if home != to and layer[home] >= layer[to]]


def test_no_import_cycle_runs_at_start() -> None:
    assert not imports_in_cycles({name: source_of(path).imports_at_start for name, path in MODULES.items()})


def test_a_cycle_is_seen_wherever_its_imports_stand(tmp_path: Path) -> None:
    texts = {
        "a": "import b, d",
        "b": "def later():\n    import c",
        "c": "if TYPE_CHECKING:\n    from a import A",
        "d": "",
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text)
    found = imports_in_cycles({name: source_of(tmp_path / name).imports for name in texts})
    assert found == {"a -> b", "b -> c", "c -> a"}


def test_no_function_is_too_long() -> None:
    assert not [
        f"{name} in {name_of(path)} has {lines} lines"
        for path in SOURCES
        for name, lines in source_of(path).functions
        if lines > FUNCTION_LINES_MAX
    ]


def test_nothing_is_left_to_do() -> None:
    words = ("TO" + "DO", "FIX" + "ME", "X" + "XX")
    assert not [(name_of(path), word) for path in SOURCES for word in words if word in source_of(path).text]


def test_every_package_has_a_docstring() -> None:
    folders = {path.parent for path in PRODUCT if path.parent.name != "proto"}
    assert not [name_of(folder) for folder in folders if not source_of(folder / "__init__.py").essay]


def test_the_top_level_holds_only_what_belongs_there() -> None:
    allowed = {"pyproject.toml", "README.md", "actors", "storage", "tests", "benchmarks"}
    present = {path.name for path in ROOT.iterdir() if not path.name.startswith(".")}
    made = {
        "etcray-data",
        "etcray-results.duckdb",
        "etcray-results.html",
    }  # by commands, where they are called
    assert present - allowed <= made, "something new at the top level"


def test_who_has_no_tables_starts_without_duckdb_and_arrow() -> None:
    modules = (
        "etcray.cli.cluster.up, etcray.supervisor.actor, etcray.gateway.server, etcray.addons.postgres.server"
    )
    program = f"import sys, {modules}; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"duckdb", "pyarrow"} & set(imported)
