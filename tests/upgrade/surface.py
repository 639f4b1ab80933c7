"""What the manual and its reference offer to programs, scripts and queries, a line for each."""

from __future__ import annotations

import dataclasses
import inspect
import random
import tempfile
from collections.abc import Iterator
from enum import EnumType
from importlib import import_module
from pathlib import Path
from types import GenericAlias, NoneType
from typing import Any, Final
from unittest import mock

import msgspec
import typer.main

from etcray.cli.main import app
from etcray.client import Client
from etcray.gateway.json.routes import ROUTES
from etcray.gateway.metrics.of_member import add_member
from etcray.gateway.metrics.text import Page
from etcray.gateway.routes import HttpRoutes
from etcray.protocol.history import BackupStatus, HistoryStatus
from etcray_bench.bench_command import app as bench_app
from etcray_bench.catalog.registry import experiments
from etcray_bench.commands.experiment import experiment_app
from etcray_storage.query.views.schema import TABLE_FUNCTIONS, TABLES
from tests.gateway.metrics.reading import read_page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.model import Model, ask, open_store, rows_of
from tests.manual.python_api import INTERNAL

OPEN: Final = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
REQUIRED: Final = "required: "
PAGES: Final = (
    "/",
    "/metrics",
    *(f"/metrics/{page}" for page in ("members/ID", "gateway", "history", "targets")),
)
"""GET routes that are not registered one by one, or that have metrics."""


EXPORTING: Final = ("etcray", "etcray.client", "etcray.maps", "etcray.testing", "etcray_bench.lab")
"""The manual imports from these, so what their `__all__` has is public."""
NAMED: Final = {
    "etcray.config.client_auth": ("ClientAuthOptions",),
    "etcray.config.client_tls": ("ClientTlsOptions",),
    "etcray.config.history_options": ("BackupOptions",),
    "etcray.config.options": ("LaunchOptions",),
    "etcray.config.restore_options": ("BackupMoment",),
    "etcray.protocol.conditions": ("Condition",),
    "etcray.protocol.status": ("ClusterStatus", "MemberReport", "GatewayReport", "HistoryReport"),
    "etcray_storage.support.compiled": ("is_compiled",),
}
"""What the manual names elsewhere, and what `Cluster` takes and returns."""
BUILT_IN: Final = (BaseException, str, int, dict, tuple)
"""What a class inherits from these differs between versions of Python."""
SIMPLE: Final = (bool, int, float, str, NoneType)


def public_names() -> Iterator[tuple[str, Any]]:
    names = {path: import_module(path).__all__ for path in EXPORTING} | NAMED
    errors = vars(import_module("etcray.errors")).items()
    names["etcray.errors"] = [
        name for name, one in errors if isinstance(one, type) and name.endswith("Error")
    ]
    for path, exported in names.items():
        yield from ((f"{path}.{name}", getattr(import_module(path), name)) for name in exported)


def _public() -> Iterator[tuple[str, Any]]:
    """The public names, and the members of their classes that the reference shows."""
    for about, thing in public_names():
        yield about, thing
        if isinstance(thing, type):
            fields = dataclasses.fields(thing) if dataclasses.is_dataclass(thing) else ()
            inherited = {name for base in BUILT_IN if issubclass(thing, base) for name in dir(base)}
            for member in sorted({*dir(thing), *(field.name for field in fields)} - inherited - INTERNAL):
                if not member.startswith("_"):
                    yield f"{about}.{member}", getattr(thing, member, None)


def _parameters(thing: Any) -> list[inspect.Parameter]:
    if isinstance(thing, EnumType | GenericAlias):  # their parameters are Python's
        return []
    try:
        signature = inspect.signature(thing) if callable(thing) else None
    except ValueError:  # written in C
        return []
    return [] if signature is None else list(signature.parameters.values())


def of_python() -> Iterator[str]:
    """Names, and their parameters with simple defaults; the positional ones with places. One that every
    caller has to give is marked: a later version must not ask for more."""
    for about, thing in _public():
        yield about
        for place, parameter in enumerate(_parameters(thing)):
            if parameter.name.startswith("_") or parameter.name == "self":
                continue
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield f"{about}({parameter.name}=)"
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
                yield f"{about}({place}: {parameter.name})"
            if type(parameter.default) in SIMPLE:
                yield f"{about}({parameter.name}={parameter.default!r})"
            if parameter.default is parameter.empty and parameter.kind not in OPEN:
                yield f"{REQUIRED}{about}({parameter.name}=)"


def of_commands() -> Iterator[str]:
    groups = {"etcray": app, "etcray bench": bench_app, "etcray experiment": experiment_app}
    for name, group in groups.items():
        yield from _options(name, typer.main.get_command(group))
    yield from (f"etcray experiment run {name}" for name in experiments())


def _options(name: str, command: Any) -> Iterator[str]:
    yield name
    for parameter in command.params:
        options = [] if getattr(parameter, "hidden", False) else [*parameter.opts, *parameter.secondary_opts]
        yield from (f"{name} {option}" for option in options if option.startswith("-"))
    for child in command.list_commands(None) if hasattr(command, "commands") else ():
        if not (of_child := command.get_command(None, child)).hidden:
            yield from _options(f"{name} {child}", of_child)


class _History:
    """Answers a gateway with a status in which every optional part is present."""

    async def status(self) -> bytes:
        empty = {int: 0, bool: False, str: ""}
        fields = [field for field in msgspec.structs.fields(HistoryStatus) if field.required]
        required = {field.name: empty.get(field.type, []) for field in fields}
        return msgspec.msgpack.encode(HistoryStatus(**required, backup=BackupStatus()))


def of_http() -> Iterator[str]:
    """Routes and metrics, as a gateway in front of three members serves them."""
    yield from (f"POST {path}" for path in ROUTES)
    with (
        mock.patch.object(HttpRoutes, "add", autospec=True, side_effect=HttpRoutes.add) as add,
        tempfile.TemporaryDirectory() as directory,
        ServedCluster(Path(directory)) as cluster,
    ):
        for call in add.call_args_list:
            _, methods, path = call.args[:3]
            yield from (f"{method} {path}" for method in methods.split(", "))
        with Client(cluster.address, timeout=30) as client:
            client.put("key", "value")
        cluster.server.sql.is_kept, cluster.server.sql.channel = True, _History()
        leader = cluster.leader()
        for route in PAGES:
            status, text = cluster.get(route.replace("ID", f"{leader.spec.id:x}"))
            if status == 200:
                yield f"GET {route}"
                yield from _metrics(route, text) if text.startswith("# HELP") else ()
        page = Page()
        rare = {"prefix_quotas": ((b"/", 1, 2),), "alarms": ((leader.spec.id, 1),)}
        with_rare_parts = msgspec.structs.replace(leader.status(), **rare)
        add_member(page, with_rare_parts, with_rare_parts.counts)
        yield from _metrics("/metrics/members/ID", page.encode().decode())


def _metrics(route: str, text: str) -> Iterator[str]:
    for name, family in read_page(text).items():
        yield f"GET {route} {name} {family.kind}"
        yield from (f"GET {route} {name}{{{label}}}" for label in family.label_names)


def of_sql() -> Iterator[str]:
    arguments = {"kv_at": "5", "kv_as_of": "now()", "changes": "2, 5", "history_of": "'a'", "prefixes": "1"}
    arguments |= {"raft_log": "NULL", "raft_commands": "NULL", "json_changes": "NULL, NULL", "change_log": ""}
    model = Model()
    model.grow(random.Random(1), 10)
    with tempfile.TemporaryDirectory() as directory:
        store = open_store(Path(directory))
        store.append(model.batch(1, model.revision))
        functions = [name.partition("(")[0] for name in TABLE_FUNCTIONS]
        for table in (*TABLES, *(f"{name}({arguments[name]})" for name in functions)):
            for row in rows_of(ask(store, f"DESCRIBE SELECT * FROM {table}")):
                yield f"SELECT {row[0]} FROM {table} -- {row[1]}"
        store.close()


def surface() -> list[str]:
    return sorted({*of_python(), *of_commands(), *of_http(), *of_sql()})
