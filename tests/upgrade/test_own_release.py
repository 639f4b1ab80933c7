"""A process imports the release with which it started, whatever is installed afterwards."""

import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import etcray
import etcray_storage
from etcray.own_release import ARCHIVE

pytestmark = pytest.mark.cluster  # for the compiled wheel

PROGRAM = """
import os, pathlib, pickle, sys
from etcray import Client

site = pathlib.Path(os.environ["PYTHONPATH"])
old = site.rename(site.with_name("old"))
import etcray.cluster  # while pip has only removed the old files

for path in (*old.rglob("*.py"), old / "etcray/sources.zip", old / "etcray/added.py"):
    new = site / path.relative_to(old)
    new.parent.mkdir(parents=True, exist_ok=True)
    new.write_text("raise SystemExit(f'{__name__} is of the new release')")
(old / "etcray/addons/console/static").rename(site / "etcray/addons/console/static")

import etcray.maps.running.driver, etcray.client.blocking
from etcray.testing import LocalServer

with LocalServer() as server, server.client() as kv:
    kv.put("key", "value")
    assert kv.counter("count").add(2) == 2
assert all(one.__file__.startswith(f"{site}/") for name, one in sys.modules.items() if "etcray." in name)
try:
    pickle.loads(b"cetcray.added\\nReply\\n.")
except ImportError as error:
    print(error)
"""


def test_a_program_goes_on_with_its_own_modules_after_all_files_were_replaced(tmp_path):
    site = tmp_path / "site"
    originals = [Path(package.__path__[0]) for package in (etcray, etcray_storage)]
    packages = [shutil.copytree(path, site / path.name) for path in originals]
    for library in originals[1].parent.glob("etcray*__mypyc.*.so"):
        shutil.copy(library, site)
    if "ETCRAY_TEST_WHEEL" not in os.environ:
        build = runpy.run_path(str(Path(__file__).parents[2] / ".build/compiled.py"))
        build["archive_sources"](packages, packages[0] / ARCHIVE)
    environment = {**os.environ, "PYTHONPATH": str(site)}
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("etcray was upgraded while this program was running")
