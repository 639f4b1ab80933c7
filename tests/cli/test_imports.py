"""A short command loads only what it uses."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module

import pytest
import typer.main

import etcray.client
from etcray.cli.main import MODULES
from etcray.testing import LocalServer

PROGRAM = """
import sys
from etcray.cli.main import main
try:
    main()
finally:
    print(*sys.modules, file=sys.stderr)
"""
NEVER = {"ray", "pandas", "numpy", "duckdb", "grpc", "prompt_toolkit"}
NEVER |= {"etcray.client.aio", "etcray.client.workers"}


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with LocalServer(history=True) as server, server.client() as client:
        client.put("/a", "hello")
        yield client.endpoints[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "answer", "declaring", "unused"),
    [
        (["get", "/a"], "hello", {"keys.commands", "keys.lease"}, {"pyarrow", "etcray.config"}),
        (["status"], "serves", {"cluster.commands"}, {"pyarrow"}),
        (["sql", "SELECT value_text, committed_at FROM history"], "hello", {"history.commands"}, set()),
        (["log", "/a"], "hello", {"history.commands"}, set()),
        (["diff", "1", "2"], "hello", {"history.commands"}, set()),
    ],
)
def test_a_command_loads_no_heavy_module_in_vain(endpoint, words, answer, declaring, unused):
    command = [sys.executable, "-c", PROGRAM, *words, f"--endpoints={endpoint}"]
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ, check=False)
    assert answer in done.stdout, done.stderr[:1000]
    loaded = set(done.stderr.splitlines()[-1].split())
    assert not loaded & (NEVER | unused)
    assert {module for module in MODULES if f"etcray.cli.{module}" in loaded} == declaring


@pytest.mark.parametrize("module", MODULES)
def test_the_table_has_every_command_of_a_module(module):
    assert tuple(typer.main.get_group(import_module(f"etcray.cli.{module}").app).commands) == MODULES[module]


def test_the_client_lists_the_names_that_it_loads_on_first_use():
    assert all(name in dir(etcray.client) and getattr(etcray.client, name) for name in etcray.client.__all__)
    assert not hasattr(etcray.client, "AsyncNothing")
