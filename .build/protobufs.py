"""Regenerates the message classes from the .proto files: `python .build/protobufs.py [OUTPUT_ROOT]`.

protoc makes its output refuse any protobuf runtime older than protoc itself, which would tie etcray's
lowest protobuf to whichever compiler ran last. That check is removed; `.ci/floors` tests the lowest one.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

STORAGE: Final = Path(__file__).resolve().parents[1] / "storage"
PACKAGE: Final = Path("etcray_storage", "proto")
VERSION_CHECK: Final = re.compile(
    r"^(# Protobuf Python Version: .*\n"
    r"|from google\.protobuf import runtime_version .*\n"
    r"|_runtime_version\.ValidateProtobufRuntimeVersion\(\n(    .*\n)+\)\n)",
    re.MULTILINE,
)


def generate(root: Path) -> None:
    sources = sorted(str(PACKAGE / path.name) for path in (STORAGE / PACKAGE).glob("*.proto"))
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I", "."]
    subprocess.run([*protoc, f"--python_out={root}", f"--pyi_out={root}", *sources], cwd=STORAGE, check=True)
    for path in (root / PACKAGE).glob("*_pb2.py"):
        path.write_text(VERSION_CHECK.sub("", path.read_text()))


if __name__ == "__main__":
    generate(Path(sys.argv[1]).resolve() if len(sys.argv) > 1 else STORAGE)
