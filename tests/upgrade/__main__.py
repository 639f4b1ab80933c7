"""Records the fixtures of a release. Run it in this checkout, with the release's own Python."""

from __future__ import annotations

import argparse
from pathlib import Path

import etcray
from tests.upgrade import stored
from tests.upgrade.messages import spoken
from tests.upgrade.surface import surface

HERE = Path(__file__).parent

parser = argparse.ArgumentParser(prog="python -m tests.upgrade", description=__doc__)
parser.add_argument("commit", help="of the etcray that this Python imports; it names the files")
parser.add_argument("--only", choices=("offered", "spoken", "stored"), help="record only this file")
options = parser.parse_args()
print(f"recording {Path(etcray.__file__).parent} as {options.commit}")
for kind, lines in (("offered", surface), ("spoken", spoken)):
    if options.only in (None, kind):
        (HERE / f"{kind}_by_{options.commit}.txt").write_text("\n".join(lines()) + "\n")
if options.only in (None, "stored"):
    stored.record(HERE / f"stored_by_{options.commit}.tar.xz")
