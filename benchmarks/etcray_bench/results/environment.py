"""Describes the machine and the software versions of a run."""

from __future__ import annotations

import hashlib
import os
import platform
import subprocess
from contextlib import suppress
from importlib import import_module, metadata
from pathlib import Path
from typing import Final

import psutil

from etcray_bench.results.records import CODE, Environment
from etcray_storage.support.compiled import is_compiled

PACKAGES: Final = ("etcray", "ray", "duckdb", "uvloop", "httpunk")
OWN_PACKAGES: Final = ("etcray", "etcray_storage", "etcray_bench")


def describe_environment(*, etcd: Path | None = None) -> Environment:
    """The current environment. `etcd` is the program to compare with, if any."""
    versions = {"python": platform.python_version(), **{name: version_of(name) for name in PACKAGES}}
    versions["etcray modules"] = "compiled" if is_compiled() else "interpreted"
    is_generator_compiled = not (import_module("etcray_bench.load.driver").__file__ or "").endswith(".py")
    versions["load generator"] = "compiled" if is_generator_compiled else "interpreted"
    versions[CODE] = code_digest()
    if etcd is not None:
        versions["etcd"] = etcd_version(etcd)
    return Environment(
        commit=commit_of(Path(__file__).parent) or versions["etcray"],
        cpu_model=cpu_model(),
        cpus=os.cpu_count() or 1,
        memory_bytes=os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        kernel=f"{platform.system()} {platform.release()} {platform.machine()}",
        load_average=load_average(),
        versions=versions,
    )


def code_digest() -> str:
    """A hash of etcray's source files and compiled modules as they are on disk now, committed or not."""
    digest = hashlib.sha256()
    for package in OWN_PACKAGES:
        root = Path(import_module(package).__path__[0])
        for path in sorted(
            [*root.rglob("*.py"), *root.rglob("*.so"), *root.parent.glob("etcray*__mypyc*.so")]
        ):
            with suppress(FileNotFoundError):  # an editor's lock is a link to nothing
                digest.update(
                    hashlib.sha256(path.read_bytes()).digest() + bytes(path.relative_to(root.parent))
                )
    return digest.hexdigest()[:12]


def load_average() -> float:
    """The one-minute load average."""
    return os.getloadavg()[0]


def file_system_of(directory: Path) -> str:
    """The type of the file system, such as ext4 or tmpfs, on which the cost of a sync depends."""
    path = directory.expanduser().resolve()
    mounts = {one.mountpoint: one.fstype for one in psutil.disk_partitions(all=True)}
    return next((str(mounts[str(one)]) for one in (path, *path.parents) if str(one) in mounts), "unknown")


def version_of(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return "unknown"


def etcd_version(binary: Path) -> str:
    """The version number. Raises OSError if the program cannot be run."""
    shown = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
    return shown.splitlines()[0].rpartition(":")[2].strip()


def commit_of(directory: Path) -> str:
    """The commit of the git checkout that holds this directory; empty if there is none."""

    def git(*arguments: str) -> str:
        done = subprocess.run(
            ["git", "-C", str(directory), *arguments], capture_output=True, text=True, check=False
        )
        return done.stdout.strip() if done.returncode == 0 else ""

    try:
        commit = git("rev-parse", "--short=12", "HEAD")
        # An ignored directory, such as a virtual environment inside a checkout, is not part of the commit.
        if not commit or git("check-ignore", str(directory)):
            return ""
        return f"{commit}+changes" if git("status", "--porcelain", "--untracked-files=no") else commit
    except OSError:
        return ""


def cpu_model() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        lines = []
    found = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return found[0] if found else platform.processor() or platform.machine()
