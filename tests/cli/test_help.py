"""What a new user reads first: `etcray --help`, and the output of `up --detach`."""

from __future__ import annotations

import typer
from typer.testing import CliRunner

from etcray.cli.cluster.up import _ChildOutput
from etcray.cli.main import app
from etcray.cli.summaries import GROUPS


def test_every_command_is_in_one_group_with_its_whole_summary_on_one_line():
    rows = [row for group in GROUPS.values() for row in group.items()]
    assert sorted(name for name, _ in rows) == sorted(typer.main.get_command(app).list_commands(None))
    output = CliRunner().invoke(app, ["--help"], terminal_width=78).stdout
    lines = {" ".join(line.split()) for line in output.splitlines()}
    assert {f"{name} {summary}" for name, summary in rows} | {f"{title}:" for title in GROUPS} <= lines


def test_a_detached_start_shows_progress_and_warnings_but_not_the_status(capsys):
    lines = [
        "10:00:00 starting Ray",
        "10:00:05 cluster default (20d3199a) is ready; member1 leads",
        "10:00:05 member1 leader",
        "",
        "10:00:05 WARNING: durability is written",
        "10:00:05 endpoint 127.0.0.1:2379",
    ]
    _ChildOutput().add("\n".join(lines), is_last=True)
    assert capsys.readouterr().err.splitlines() == [lines[0], lines[4]]
