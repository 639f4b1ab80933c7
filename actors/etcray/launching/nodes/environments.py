"""The Ray runtime environment of a cluster's actors: checks that the nodes can run etcray, and ships it.

Before a launch in a joined Ray, a task on each node reports what its workers can import. If only etcray is
missing, this process's copy is uploaded to Ray's GCS as a `py_modules` package. Nothing is installed unless
the user asks for it.

The supervisor is created with the environment, and its actors inherit it. Ray keeps a package for as long as
a detached actor refers to it, so it outlives the launching job, and is deleted when the cluster stops.
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import time
import zipfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import import_module, metadata
from pathlib import Path
from typing import Any, Final

from etcray.config.option_table import LaunchOptions
from etcray.errors import NodeError, OptionsError
from etcray.own_release import ARCHIVE
from etcray.protocol.spec import Placement
from etcray.runtime import ray_runtime
from etcray.supervisor.placement.matching import pin_of, suited
from etcray.support.documents import read_json, read_yaml
from etcray.support.release import VERSION

Environment = dict[str, Any]
Node = dict[str, Any]

MODES: Final = ("auto", "ship", "pip", "off")
PACKAGES: Final = ("etcray", "etcray_storage")
DEPENDENCIES: Final = {
    "bcrypt": "bcrypt",
    "cloudpickle": "cloudpickle",
    "cryptography": "cryptography",
    "duckdb": "duckdb",
    "hpack": "hpack",
    "httpunk": "httpunk",
    "librt": "librt.strings",
    "msgspec": "msgspec",
    "mypy-extensions": "mypy_extensions",
    "psutil": "psutil",
    "protobuf": "google.protobuf",
    "pyarrow": "pyarrow",
    "sortedcontainers": "sortedcontainers",
    "uvloop": "uvloop",
    "wsproto": "wsproto",
    "zlib-ng": "zlib_ng",
}
"""The distributions that actors and tasks need besides Ray, each with the module to import."""
ACTOR_MODULES: Final = tuple(
    f"etcray.{kind}.actor" for kind in ("supervisor", "member", "gateway", "history")
)

PROBE_SECONDS: Final = 30.0
SETUP_SECONDS: Final = 660.0
"""How long a node may take to set up an environment; Ray gives up after 600 s."""
REPORT_SECONDS: Final = 10.0
NODES_NAMED_MAX: Final = 5
"""The most nodes that a message names for each cause."""

_URI: Final = "gcs://_ray_pkg_etcray_"
_ADDED: Final = "_ETCRAY_ADDED_ENVIRONMENT"
"""An environment variable of the actors. It holds, as JSON, what the launch added to the job's
environment."""
_CODE_KEYS: Final = ("py_modules", "working_dir", "pip", "uv", "conda")


def parse(value: str | Mapping[str, Any] | None) -> tuple[str, Environment]:
    """The mode of `--runtime-env`, and the user's own environment. Raises OptionsError."""
    if isinstance(value, Mapping):
        return "auto", dict(value)
    if value is None or value in MODES:
        return value or "auto", {}
    try:
        is_json = value.lstrip().startswith("{")
        content = read_json(value) if is_json else read_yaml(Path(value).expanduser().read_bytes())
    except OSError as error:
        raise OptionsError(
            f"--runtime-env must be {', '.join(MODES)}, JSON or a file; cannot read {value}: {error.strerror}"
        ) from error
    except ValueError as error:
        raise OptionsError(f"--runtime-env is not valid JSON or YAML: {error}") from error
    if not isinstance(content, dict):
        raise OptionsError(f"--runtime-env: {value} must hold a mapping, such as `pip: [duckdb]`")
    return "auto", content


def refuse_in_own_ray(options: LaunchOptions) -> None:
    """Raises OptionsError if the options ask for a runtime environment: a Ray that etcray starts has no agent
    to set one up."""
    mode, own = parse(options.runtime_env)
    if own or mode in ("ship", "pip"):
        raise OptionsError(
            "--runtime-env needs --address: a Ray that etcray starts uses this Python as it is"
        )


def prepare(options: LaunchOptions, placement: Placement, report: Callable[[str], None]) -> Environment:
    """The environment in which the connected Ray's nodes can run the cluster; empty if they need none.

    Raises NodeError if this node, or a node that may get a member, cannot run etcray. Other nodes only cause
    a warning."""
    mode, added = parse(options.runtime_env)
    nodes = ray_runtime.nodes_from_here()
    needed = [nodes[0], *suited(nodes[1:], placement.members_on)]
    others = [node for node in suited(nodes, placement.gateways_on) if node not in needed]
    survey = _Survey([*needed, *others], report)
    if mode == "pip":
        added = {"pip": _pins()}
        report("installing etcray's dependencies on the Ray nodes with pip")
    if mode in ("auto", "off"):
        survey.run(added)
    if mode in ("ship", "pip") or (mode == "auto" and survey.lacking):
        where = (
            f"is not installed on {_names(survey.lacking)}: shipping it" if survey.lacking else "is shipped"
        )
        report(f"etcray {where} in a runtime environment")
        added = _ship(options.name, added, survey)
    if problems := survey.describe(needed):
        can_install = "" if mode == "pip" else ", or let Ray install it with --runtime-env pip"
        raise NodeError(
            f"{problems}. Install etcray and its dependencies there{can_install}; --members-on and "
            "--gateways-on choose other nodes"
        )
    if problems := survey.describe(others):
        report(f"warning: {problems}. No gateway runs there")
    if survey.different:
        report(
            f"warning: another version of etcray is installed on {_names(survey.different)}; "
            "--runtime-env ship runs this one everywhere"
        )
    if not added:
        return {}
    return {**with_job(added), "env_vars": {**added.get("env_vars", {}), _ADDED: json.dumps(added)}}


def with_job(added: Mapping[str, Any], own: Mapping[str, Any] | None = None) -> Environment:
    """Merges `added` with the `own` environment of a task or actor of this job. Ray would replace the job's
    `py_modules`, so the lists are joined here."""
    merged = {**added, **(own or {})}
    if "py_modules" in added:
        others = (own or {}).get("py_modules", ray_runtime.job_environment().get("py_modules", ()))
        merged["py_modules"] = list(dict.fromkeys([*added["py_modules"], *others]))
    return merged


def added_to(environment: Mapping[str, Any]) -> Environment:
    """The part of a supervisor's environment that its launch added."""
    added: Environment = json.loads(environment.get("env_vars", {}).get(_ADDED, "{}"))
    return added


def code_of(environment: Mapping[str, Any]) -> Environment:
    """The parts of a supervisor's environment that may provide etcray's code."""
    return added_to(environment) | {key: environment[key] for key in _CODE_KEYS if key in environment}


def is_shipped(environment: Mapping[str, Any]) -> bool:
    return any(uri.startswith(_URI) for uri in environment.get("py_modules", ()))


# --- the package ------------------------------------------------------------------------------


def _ship(cluster: str, added: Environment, survey: _Survey) -> Environment:
    """Uploads etcray and returns the environment that includes it. Compiled modules need a compatible C
    library on the node; if they fail to import, only the sources are shipped."""
    files = dict(_files())
    sources = {name: path for name, path in files.items() if path.suffix != ".so"}
    for content in (files, sources):
        data = _zipped(content)
        # Each cluster has its own package: after a restart, the GCS may not know that other clusters use it.
        uri = f"{_URI}{hashlib.sha256(cluster.encode() + data).hexdigest()[:16]}.zip"
        ray_runtime.upload_package(uri, data)
        shipped = {**added, "py_modules": [uri, *added.get("py_modules", ())]}
        survey.run(shipped, imports=ACTOR_MODULES)
        if not survey.has_import_errors or files == sources:
            break
    return shipped


def _files() -> Iterator[tuple[str, Path]]:
    """The files of this process's etcray, each with its name in the package. A shipped package is never
    replaced, so it needs no archive, from which a node would take the compiled modules that were left out."""
    for package in PACKAGES:
        directory = Path(import_module(package).__path__[0])
        # mypyc puts the shared libraries of the compiled modules next to the packages.
        for path in (*directory.rglob("*"), *directory.parent.glob("etcray*__mypyc.*.so")):
            if path.is_file() and "__pycache__" not in path.parts and path.name != ARCHIVE:
                yield str(path.relative_to(directory.parent)), path


def _zipped(files: Mapping[str, Path]) -> bytes:
    """The archive is reproducible, so nodes reuse a package that they have already unpacked."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, path in sorted(files.items()):
            archive.writestr(zipfile.ZipInfo(name), path.read_bytes(), zipfile.ZIP_DEFLATED, 1)
        # `support.release` reads the version here: a node may have no etcray installed, or another version.
        described = f"Metadata-Version: 2.1\nName: etcray\nVersion: {VERSION}\n"
        archive.writestr(zipfile.ZipInfo(f"etcray-{VERSION}.dist-info/METADATA"), described)
    return buffer.getvalue()


def _pins() -> list[str]:
    """Requirements for pip: the versions that this process has."""
    pins = []
    for name in (*DEPENDENCIES, "pyjwt"):
        try:
            pins.append(f"{name}=={metadata.version(name)}")
        except metadata.PackageNotFoundError:
            pins += [name] if name in DEPENDENCIES else []
    return pins


def _requirements() -> list[str]:
    """etcray's version requirements for `DEPENDENCIES`. Empty if this process runs a shipped copy."""
    with suppress(metadata.PackageNotFoundError):
        lines = metadata.requires("etcray") or []
        return [line for line in lines if ";" not in line and re.split(r"[^\w-]", line)[0] in DEPENDENCIES]
    return []


# --- the nodes --------------------------------------------------------------------------------


def prober() -> Callable[..., dict[str, str]]:
    """A function that reports what a worker can run. Ray sends it by value, so it needs no etcray there, and
    must not use this module's names."""

    def probe(
        packages: Sequence[str], modules: Sequence[str], requirements: Sequence[str], imports: Sequence[str]
    ) -> dict[str, str]:
        import hashlib
        import importlib.metadata
        import importlib.util
        import pathlib

        from packaging.requirements import Requirement  # Ray depends on it

        def origin(module: str) -> str | None:
            try:
                return getattr(importlib.util.find_spec(module), "origin", None)
            except ImportError:
                return None

        lacks = "" if all(map(origin, packages)) else "yes"
        if missing := [module for module in modules if not origin(module)]:
            return {"lacks": lacks, "problem": f"No module named {', '.join(map(repr, missing))}"}
        if lacks:
            return {"lacks": lacks, "problem": "etcray is not installed"}
        for wanted in map(Requirement, requirements):
            for found in list(importlib.metadata.distributions(name=wanted.name))[:1]:
                if not wanted.specifier.contains(found.version, prereleases=True):
                    return {"problem": f"it has {wanted.name} {found.version}, and etcray needs {wanted}"}
        try:
            for module in imports:
                importlib.import_module(module)
        except Exception as error:
            return {"import_fails": "yes", "problem": f"{type(error).__name__}: {error}"}
        digest = hashlib.sha256()
        for package in packages:
            for path in sorted(pathlib.Path(origin(package) or "").parent.rglob("*.py")):
                digest.update(path.read_bytes())
        return {"sources": digest.hexdigest()}

    return probe


class _Survey:
    """Probes a set of nodes with `prober`, and keeps their latest reports."""

    def __init__(self, nodes: list[Node], report: Callable[[str], None]) -> None:
        self._nodes = nodes
        self._report = report
        self._reports: dict[str, dict[str, str]] = {}

    def run(self, added: Environment, imports: Sequence[str] = ()) -> None:
        """Probes all nodes. A node that died, or that is slow although it has no environment to set up, is
        not reported: the supervisor handles it."""
        arguments = PACKAGES, tuple(DEPENDENCIES.values()), _requirements() if imports else (), imports
        try:
            with ray_runtime.using(with_job(added)):
                probe = prober()
                tasks = {
                    one["NodeID"]: ray_runtime.run_on(one["NodeID"], probe, *arguments) for one in self._nodes
                }
        except (TypeError, ValueError) as error:
            raise OptionsError(f"--runtime-env: {error}") from error
        self._reports = {}
        deadline = time.monotonic() + (SETUP_SECONDS if added else PROBE_SECONDS)
        while tasks and time.monotonic() < deadline:
            for node, outcome in ray_runtime.outcomes(tasks, REPORT_SECONDS).items():
                del tasks[node]
                if not isinstance(outcome, Exception):
                    self._reports[node] = outcome
                elif problem := ray_runtime.start_problem(outcome):
                    self._reports[node] = {"problem": problem}
            if late := [node for node in self._nodes if node["NodeID"] in tasks]:
                self._report(f"waiting for Ray to start a worker on {_names(late)}")
        if added:
            problem = f"its runtime environment is not ready after {SETUP_SECONDS:.0f} s"
            self._reports |= {node: {"problem": problem} for node in tasks}

    def _said(self, node: Node, key: str) -> str:
        return self._reports.get(node["NodeID"], {}).get(key, "")

    @property
    def lacking(self) -> list[Node]:
        """The nodes on which etcray is not installed."""
        return [node for node in self._nodes if self._said(node, "lacks")]

    @property
    def has_import_errors(self) -> bool:
        return any(self._said(node, "import_fails") for node in self._nodes)

    @property
    def different(self) -> list[Node]:
        """The nodes whose etcray sources differ from this process's."""
        own = prober()(PACKAGES, (), (), ())["sources"]
        return [node for node in self._nodes if self._said(node, "sources") not in ("", own)]

    def describe(self, nodes: list[Node]) -> str:
        """Says which of these nodes cannot run etcray, and why; empty if all can."""
        by_cause: dict[str, list[Node]] = {}
        for node in nodes:
            if problem := self._said(node, "problem"):
                by_cause.setdefault(problem, []).append(node)
        return "; ".join(f"etcray cannot run on {_names(some)}: {why}" for why, some in by_cause.items())


def _names(nodes: Sequence[Node]) -> str:
    named = [f"{pin.name} ({pin.hostname})" for pin in map(pin_of, nodes[:NODES_NAMED_MAX])]
    more = f" and {len(nodes) - len(named)} more" if len(nodes) > len(named) else ""
    return f"Ray node{'s' if len(nodes) > 1 else ''} {', '.join(named)}{more}"
