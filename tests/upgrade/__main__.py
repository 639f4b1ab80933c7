"""Records the fixtures of a release. Run it in this checkout, with the release's own Python."""

from __future__ import annotations

import argparse
import subprocess
from importlib import import_module
from pathlib import Path

import etcray
import etcray_bench
import etcray_storage
from tests.upgrade.sent import sent

HERE = Path(__file__).parent
PACKAGES = {"actors": etcray, "storage": etcray_storage, "benchmarks": etcray_bench}
LISTS = {
    "offered": ("surface", "surface"),
    "spoken": ("messages", "spoken"),
    "pickled": ("pickles", "pickled"),
}
"""The module and the function of each."""


def git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=HERE.parents[1], text=True).splitlines()


def differences_from(commit: str) -> list[str]:
    """The modules that this Python would import with other content than the commit has."""
    different = []
    for root, package in PACKAGES.items():
        installed = Path(package.__file__).parents[1]
        listed = git("ls-tree", "-r", "--format=%(objectname) %(path)", commit, f"{root}/{package.__name__}")
        for blob, path in (line.split() for line in listed if line.endswith(".py")):
            file = installed / Path(path).relative_to(root)
            if not file.exists() or git("hash-object", str(file)) != [blob]:
                different.append(str(file))
    return different


parser = argparse.ArgumentParser(prog="python -m tests.upgrade", description=__doc__)
parser.add_argument("commit", help="of the etcray that this Python imports; it names the files")
parser.add_argument("--only", choices=(*LISTS, "sent", "stored"), help="record only this file")
options = parser.parse_args()
if different := differences_from(options.commit):
    parser.error(f"this Python does not import {options.commit}: {different[0]} differs")
print(f"recording {Path(etcray.__file__).parent} as {options.commit}")
for kind, (module, function) in LISTS.items():
    if options.only in (None, kind):
        lines = getattr(import_module(f"tests.upgrade.{module}"), function)
        (HERE / f"{kind}_by_{options.commit}.txt").write_text("\n".join(lines()) + "\n")
if options.only in (None, "sent"):
    (HERE / f"sent_by_{options.commit}.txt").write_text("\n".join(sent(options.commit)) + "\n")
if options.only in (None, "stored"):
    import_module("tests.upgrade.stored").record(HERE / f"stored_by_{options.commit}.tar.xz")
