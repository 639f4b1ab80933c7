"""The generated pages are current and complete."""

from __future__ import annotations

import re

import pytest

from tests.manual.commands import all_commands, is_group, is_option
from tests.manual.markdown import ROOT
from tests.manual.reference import COMMAND, GENERATORS, REFERENCE, generate


@pytest.mark.parametrize("name", GENERATORS)
def test_a_generated_page_is_current(name):
    is_current = (REFERENCE / name).read_text() == generate(name)
    assert is_current, f"{name} is stale: run `{COMMAND}`"


def test_every_command_and_option_has_help():
    commands = all_commands()
    assert not [name for name, command in commands.items() if not command.help]
    assert not [
        f"{name} {parameter.opts[0]}"
        for name, command in commands.items()
        for parameter in command.params
        if is_option(parameter) and not parameter.hidden and not parameter.help and not is_group(command)
    ]


def test_every_metric_in_the_source_is_listed():
    sources = "".join(path.read_text() for path in (ROOT / "actors/etcray/gateway/metrics").glob("*.py"))
    defined = set(re.findall(r'"((?:etcd|etcray|grpc_server|process|os)_\w+)"', sources))
    assert defined == set(re.findall(r"^\| `(\w+)`", generate("metrics.md"), re.MULTILINE))
