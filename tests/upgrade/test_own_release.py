"""A process imports the release with which it started, whatever is installed afterwards."""

import os
import random
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import etcray
import etcray_storage
from etcray.own_release import ARCHIVE
from etcray_storage.support.compiled import is_compiled

pytestmark = pytest.mark.cluster  # for the compiled wheel

BUILD = runpy.run_path(str(Path(__file__).parents[2] / ".build/compiled.py"))
COMPILED = [
    path.removesuffix(".py").replace("/", ".")
    for path in BUILD["modules_to_compile"](Path(__file__).parents[2])
]

PRELUDE = """
import importlib, os, pathlib, pickle, sys
site = pathlib.Path(os.environ["PYTHONPATH"])
old = site.with_name("old")

def install():
    for path in old.rglob("*"):
        if path.suffix in (".py", ".so", ".marshal"):
            new = site / path.relative_to(old)
            new.parent.mkdir(parents=True, exist_ok=True)
            new.write_text("raise SystemExit(f'{__name__} is of the new release')")
    (site / "etcray/added.py").touch()
    (old / "etcray/addons/console/static").rename(site / "etcray/addons/console/static")
"""
SERVE = f"""
import etcray.maps.running.driver
from etcray.testing import LocalServer

with LocalServer() as server, server.client() as kv:
    kv.put("key", "value")
    assert kv.counter("count").add(2) == 2
assert all(one.__file__.startswith(f"{{site}}/") for name, one in sys.modules.items() if "etcray." in name)
kinds = {{importlib.import_module(name).__file__.endswith(".so") for name in {COMPILED}}}
assert kinds == {{{is_compiled()}}}, "compiled and plain modules are mixed"
"""


@pytest.fixture
def site(tmp_path):
    """The packages as a wheel installs them."""
    site = tmp_path / "site"
    originals = [Path(package.__path__[0]) for package in (etcray, etcray_storage)]
    packages = [shutil.copytree(path, site / path.name) for path in originals]
    for library in originals[1].parent.glob("etcray*__mypyc.*.so"):
        shutil.copy(library, site)
    if "ETCRAY_TEST_WHEEL" not in os.environ:
        libraries = {path.relative_to(site).as_posix(): path for path in site.rglob("*.so")}
        BUILD["archive_release"](packages, libraries, packages[0] / ARCHIVE)
    return site


def run(site, *parts):
    program, environment = "\n".join([PRELUDE, *parts]), {**os.environ, "PYTHONPATH": str(site)}
    return subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)


@pytest.mark.parametrize("seed", range(4))
def test_a_program_goes_on_with_its_own_modules_after_all_files_were_replaced(site, seed):
    """The seed chooses what it has imported by then."""
    imported = ["etcray.member.actor"] if seed == 1 else random.Random(seed).sample(COMPILED, seed)
    done = run(
        site,
        *(f"import {name}" for name in ("etcray", *imported)),
        "site.rename(old)",
        "import etcray.client  # while pip has only removed the old files",
        "install()",
        SERVE,
        "pickle.loads(b'cetcray.added\\nReply\\n.')",
    )
    assert "ModuleNotFoundError: etcray was upgraded while this program was running" in done.stderr


def test_a_program_that_starts_before_all_compiled_modules_are_installed_works(site):
    for library in sorted(site.rglob("*.so"))[::2]:
        library.unlink()
    done = run(site, SERVE)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("is_begun", [False, True])
def test_a_program_that_starts_before_the_archive_is_installed_ends_with_the_reason(site, is_begun):
    archive = site / "etcray" / ARCHIVE
    whole = shutil.move(archive, site.parent)
    if is_begun:
        archive.write_bytes(Path(whole).read_bytes()[:100_000])
    done = run(site, "import etcray", f"os.replace({whole!r}, {str(archive)!r})", SERVE)
    assert "ImportError: etcray was being installed when this program started" in done.stderr
