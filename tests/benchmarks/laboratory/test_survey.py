"""The survey leaves nothing out by accident, and notices a wrong result."""

from __future__ import annotations

import inspect
from dataclasses import replace

import pytest

import etcray.client
from etcray.gateway.json.routes import ROUTES
from etcray_bench.catalog.survey import calls, commands, routes, timing
from etcray_bench.catalog.survey.experiment import KINDS, ROWS
from etcray_bench.catalog.survey.rows import Store
from etcray_bench.errors import LaboratoryError
from tests.manual.commands import all_commands, is_group
from tests.manual.gateway import DESCRIPTIONS


def covered(table):
    return {name for row in table.ROWS for name in row.covers}


def left_out(table):
    return {name for names in table.LEFT_OUT.values() for name in names.split()}


def methods_of(name):
    kind = getattr(etcray.client, name, object)
    return {method for method, _ in inspect.getmembers(kind, inspect.isfunction) if method[0] != "_"}


def test_every_public_call_is_a_row_or_left_out():
    names = [name.removeprefix("Async") for name in etcray.client.__all__ if name.startswith("Async")]
    public = {
        f"{name}.{method}"
        for name in (*names, "SqlResult")
        for method in methods_of(name) | methods_of(f"Async{name}")
        if name != "CachedDict" or method not in methods_of("Dict")
    }
    assert public - {name for name in covered(calls) if "__" not in name} == left_out(calls)
    assert {name for name in covered(calls) if "__" not in name} <= public


def test_every_command_is_a_row_or_left_out():
    names = {name for name, command in all_commands().items() if not is_group(command)}
    assert {name.split()[1] for name in names - covered(commands)} == left_out(commands)
    assert covered(commands) - names == {"etcdctl snapshot save"}
    assert not {name.split()[1] for name in covered(commands)} & left_out(commands)


def test_every_route_is_a_row_or_left_out():
    assert {*ROUTES, *DESCRIPTIONS} ^ covered(routes) == left_out(routes)


def test_each_row_can_be_chosen_by_its_name():
    assert len(ROWS) == sum(map(len, KINDS.values()))
    assert not [name for name in ROWS if "," in name]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_a_row_serves_both_clients_and_is_checked(etcray_server, tmp_path, monkeypatch, is_async):
    monkeypatch.setattr(timing, "IDLE_SECONDS", 0.001)
    store, meter = Store(etcray_server.client(), tmp_path, tmp_path), timing.Meter(list)
    row = ROWS["Client.scan"]
    assert min(timing.measure(row, 10, 2, store, meter, is_async=is_async)) > 0
    with pytest.raises(LaboratoryError, match="wrong result for 10"):
        timing.measure(replace(row, before=()), 10, 1, store, meter, is_async=is_async)
