"""Runs each of `programs` in a process of its own."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.client import programs

pytestmark = pytest.mark.slow


def run(program, server):
    command = [sys.executable, "-P", programs.__file__, program.__name__, server.endpoint]
    subprocess.run(command, check=True, timeout=240)


@pytest.mark.long(part="costly")
@pytest.mark.parametrize("program", programs.PLAIN)
def test_a_plain_program(program, local_server):
    run(program, local_server)


@pytest.mark.long(part="ray-libraries")
@pytest.mark.skipif(find_spec("fastapi") is None, reason="needs pip install 'ray[serve]'")
@pytest.mark.parametrize("program", programs.ON_RAY)
def test_a_program_on_ray(program, local_server):
    run(program, local_server)
