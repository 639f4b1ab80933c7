"""Only what native code writes at the very end of a command with Ray's TLS is hidden."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

PROGRAM = """
import atexit, os, sys
from etcray.support.clean_output import hide_grpc_exit_error

atexit.register(lambda: (print("python", file=sys.stderr), os.write(2, b"late\\n")))
atexit.register(hide_grpc_exit_error)
sys.modules["ray"] = sys
atexit.register(os.write, 2, b"ray\\n")
"""


@pytest.mark.parametrize(("tls", "shown"), [("1", "ray python"), ("0", "ray python late")])
def test_other_errors_are_still_shown(tls: str, shown: str) -> None:
    environment = {**os.environ, "RAY_USE_TLS": tls}
    done = subprocess.run([sys.executable, "-c", PROGRAM], env=environment, capture_output=True, check=True)
    assert done.stderr.decode().split() == shown.split()
