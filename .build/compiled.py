"""Compiles the modules that every request passes through, when a wheel is built.

What is compiled is the same Python source that runs without: `mypyc` makes a C extension of typed Python.
A module says in its first line that it is one of them (`# etcray: compiled`), because only code that was
written for it gains: native classes, fixed-size integers, few objects. Only code that runs for each request,
key or event is worth the time that it adds to an installation. Raft, the log and routing run once a batch.

Where there is no C compiler, or Python came without its headers, the build goes on and the sources are used
as they are; `etcray up` says so. Any other failure to compile fails the build. ETCRAY_COMPILE=0 builds
without compiled modules.

An editable install is left alone, so that what is edited is what runs. To have the libraries there, too:

    python .build/compiled.py            # beside the sources, until the next line
    python .build/compiled.py --remove

The load generator is not needed to serve, and takes a quarter of the time: it is compiled if
ETCRAY_COMPILE_BENCH=1 is set.
"""

from __future__ import annotations

import marshal
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zlib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCE_ROOTS = ("actors", "storage", "benchmarks")
MARSHAL_VERSION = 2
"""Every Python reads it, and its bytes depend on nothing but the value."""

# Modules of all libraries call each other without Python in between. Each library compiles its own copy of
# mypyc's runtime, so there are only enough to keep a few cores busy. Most of this code spends its time in
# Python's own functions, so the C compiler gets the level that is quickest for itself, g. Level 1 takes twice
# as long, and pays for the loops over keys and bytes; level 2 pays nowhere.
_SETUP = """
import gc
import os
import sys
gc.disable()
from mypyc.build import mypycify
from setuptools import setup

prefixes = {
    "etcray_loops": ("etcray_storage/protocol/wire", "etcray_storage/mvcc/"),
    "etcray_gateway": ("etcray/gateway/", "etcray/protocol/", "etcray/client/"),
    "etcray_bench": "etcray_bench/",
    "etcray_member": "",
}
modules = sys.argv[1:]
libraries = {}
for module in modules:
    name = next(name for name in prefixes if module.startswith(prefixes[name]))
    libraries.setdefault(name, []).append(module)
groups = [(members, name) for name, members in libraries.items()]
arguments = ["--config-file", "mypy.ini", "--cache-dir", os.devnull, *modules]
extensions = mypycify(arguments, opt_level="g", debug_level="0", separate=groups)
# Calls within a library go straight there. Looking for warnings would take a third of the compiler's time.
flags = ["-fvisibility=hidden", "-fno-plt", "-Wno-all", "-w", "-pipe"]
for extension in extensions:
    level = ["-O1"] if extension.name in ("etcray_loops__mypyc", "etcray_bench__mypyc") else []
    extension.extra_compile_args = [*extension.extra_compile_args, *flags, *level]
extensions.sort(key=lambda one: -os.path.getsize(one.sources[0]))  # so that all cores end together
build = ["-q", "build_ext", "--inplace", "--parallel", str(os.cpu_count() or 1)]
setup(name="compiled", packages=[], ext_modules=extensions, script_args=build)
"""
# Of other packages only the stubs are read: a build must not depend on what else is installed. `etcray`
# names Cluster and Client for type checkers, and checking all that they import would take seconds.
_MYPY_CONFIG = """[mypy]
python_version = {version}
ignore_missing_imports = True
follow_imports = skip
[mypy-etcray.*,etcray_storage.*,etcray_bench.*]
follow_imports = normal
[mypy-etcray.cluster,etcray.client]
follow_imports = skip
"""


class CompileError(Exception):
    """The output of mypyc or of the C compiler."""


def why_not_compile() -> str:
    """Why this build uses the sources as they are; empty if it has to compile."""
    if os.environ.get("ETCRAY_COMPILE") == "0":
        return "ETCRAY_COMPILE=0 is set"
    if not sys.platform.startswith("linux"):
        return "only the client runs on this system"
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    headers = [f"-I{sysconfig.get_path(name)}" for name in ("include", "platinclude")]
    command = [*shlex.split(compiler), *headers, "-fsyntax-only", "-x", "c", "-"]
    try:
        subprocess.run(command, input=b"#include <Python.h>\n", capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return "there is no C compiler, or Python's headers are missing"
    return ""


def modules_to_compile(root: Path) -> list[str]:
    """As paths below one of the source roots."""
    with_generator = os.environ.get("ETCRAY_COMPILE_BENCH", "") not in ("", "0")
    source_roots = SOURCE_ROOTS if with_generator else SOURCE_ROOTS[:-1]
    return [
        str(path.relative_to(root / source_root))
        for source_root in source_roots
        for path in sorted((root / source_root).rglob("*.py"))
        if _is_compiled(path)
    ]


def _is_compiled(path: Path) -> bool:
    with path.open() as file:
        first_line = file.readline()
    return first_line.startswith("# etcray:") and "compiled" in first_line


def packages_of(root: Path) -> list[Path]:
    """The first module of each."""
    return [path for source_root in SOURCE_ROOTS for path in (root / source_root).glob("*/__init__.py")]


def compile_modules(root: Path, modules: list[str], into: Path) -> list[Path]:
    """Put the packages side by side into an empty directory, as an install does, with the compiled modules
    beside their sources. Returns the libraries, relative to `into`. Raises CompileError."""
    for package in packages_of(root):
        ignored = shutil.ignore_patterns("__pycache__", "*.so")
        shutil.copytree(package.parent, into / package.parent.name, ignore=ignored)
    with tempfile.TemporaryDirectory(prefix="etcray-build-") as directory:
        work = Path(directory)
        for package in into.iterdir():
            (work / package.name).symlink_to(package)
        (work / "mypy.ini").write_text(_MYPY_CONFIG.format(version=sysconfig.get_python_version()))
        command = [sys.executable, "-c", _SETUP, *modules]
        done = subprocess.run(
            command, cwd=work, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        if done.returncode:
            raise CompileError(done.stdout.strip())
        suffix = sysconfig.get_config_var("EXT_SUFFIX")
        for library in work.glob(f"*{suffix}"):
            shutil.move(library, into)
    return [library.relative_to(into) for library in into.rglob(f"*{suffix}")]


def archive_release(packages: list[Path], libraries: dict[str, Path], path: Path) -> None:
    """Write the archive that `etcray.own_release` reads. `libraries` has each by its path in the wheel. The
    same files give the same bytes."""
    files = {
        source.relative_to(package.parent).as_posix(): source
        for package in packages
        for source in package.rglob("*.py")
    }
    files |= {name: file for name, file in libraries.items() if not name.startswith("etcray_bench")}
    members = {name: zlib.compress(file.read_bytes()) for name, file in sorted(files.items())}
    path.write_bytes(marshal.dumps(members, MARSHAL_VERSION))


class CompiledModules(BuildHookInterface[Any]):
    """Hatchling's way to add something to a wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        self._directory = tempfile.TemporaryDirectory(prefix="etcray-build-")
        libraries = self._compile()
        if libraries:
            build_data["pure_python"] = False
            build_data["infer_tag"] = True
        archive = Path(self._directory.name, "release.marshal")
        packages = [Path(self.root, one) for one in ("actors/etcray", "storage/etcray_storage")]
        archive_release(packages, libraries, archive)
        added = {f"etcray/{archive.name}": archive, **libraries}
        build_data["force_include"].update({str(file): name for name, file in added.items()})

    def _compile(self) -> dict[str, Path]:
        """Returns the libraries, each by its path in the wheel."""
        if reason := why_not_compile():
            self.app.display_warning(f"not compiling: {reason}. etcray works without that, but slower")
            return {}
        into = Path(self._directory.name, "compiled")
        into.mkdir()
        try:
            libraries = compile_modules(Path(self.root), modules_to_compile(Path(self.root)), into)
        except CompileError as error:
            self._directory.cleanup()
            raise CompileError(
                f"{error}\n\nCompiling etcray failed. To install it uncompiled, at about half the speed, set "
                "ETCRAY_COMPILE=0"
            ) from None
        return {library.as_posix(): into / library for library in libraries}

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        if version != "editable":
            self._directory.cleanup()


def main() -> None:
    root = Path(__file__).parents[1]
    for source_root in SOURCE_ROOTS:
        for library in (root / source_root).rglob("*.so"):
            library.unlink()
    if sys.argv[1:] == ["--remove"]:
        return
    with tempfile.TemporaryDirectory(prefix="etcray-build-") as directory:
        try:
            libraries = compile_modules(root, modules_to_compile(root), Path(directory))
        except CompileError as error:
            sys.exit(str(error))
        homes = {package.parent.name: package.parents[1] for package in packages_of(root)}
        for library in libraries:
            # What the modules of a package share lies beside it; any source root is on the path.
            shutil.copy2(Path(directory) / library, homes.get(library.parts[0], root / "storage") / library)


if __name__ == "__main__":
    main()
