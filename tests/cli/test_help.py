"""What a new user reads first: `etcray --help`, and the output of `up --detach`."""

from __future__ import annotations

import io

import typer
from msgspec.structs import replace
from typer.testing import CliRunner

from etcray.cli.cluster.screen import LineScreen
from etcray.cli.main import app
from etcray.cli.summaries import GROUPS
from etcray.health import kinds
from etcray.health.diagnosis import diagnose
from etcray.health.supervised import conclude
from etcray.protocol.tuning import WRITTEN_WARNING, Durability
from tests.cli.test_running_clusters import STATUS


def test_every_command_is_in_one_group_with_its_whole_summary_on_one_line():
    rows = [row for group in GROUPS.values() for row in group.items()]
    assert sorted(name for name, _ in rows) == sorted(typer.main.get_command(app).list_commands(None))
    output = CliRunner().invoke(app, ["--help"], terminal_width=78).stdout
    lines = {" ".join(line.split()) for line in output.splitlines()}
    assert {f"{name} {summary}" for name, summary in rows} | {f"{title}:" for title in GROUPS} <= lines


def test_a_detached_start_shows_progress_and_warnings_but_not_the_status():
    log, forwarded = io.StringIO(), []
    screen = LineScreen(log, "data", forwarded.append)
    screen.step("starting Ray")
    status = replace(STATUS, tuning=replace(STATUS.tuning, durability=Durability.WRITTEN))
    screen.show(status := conclude(status, [kinds.NO_LEADER.found()]))
    shown = [line.partition(" ")[2] for line in forwarded]
    assert shown == ["starting Ray", *diagnose(status.conditions).summary, WRITTEN_WARNING]
    assert set(forwarded) < set(log.getvalue().splitlines())
