"""`etcray console`: which address it opens."""

from __future__ import annotations

import socket
import webbrowser
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.cli.cluster import commands
from etcray.cli.cluster.console import open_console
from etcray.errors import ClusterError
from etcray.runtime import run_file


def test_the_first_gateway_that_listens_is_opened(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    opened: list[str] = []
    monkeypatch.setattr(webbrowser, "open", lambda address: opened.append(address) or True)
    monkeypatch.setenv("BROWSER", "any")
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        open_console(f"127.0.0.1:{deaf.getsockname()[1]},127.0.0.1:{port}")
        assert opened == [f"http://127.0.0.1:{port}/"]
        assert capsys.readouterr().out == f"http://127.0.0.1:{port}/\n"
        open_console(f"https://localhost:{port}")
        assert opened[1:] == [f"https://localhost:{port}/"]
    with pytest.raises(ClusterError, match="nothing is listening at"):
        open_console(f"127.0.0.1:{port}")


def test_a_cluster_is_found_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda address: True)
    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoint = f"127.0.0.1:{server.getsockname()[1]}"
        records = {"blue": SimpleNamespace(launcher_lives=True, endpoints=(endpoint,))}
        monkeypatch.setattr(run_file, "read", records.get)
        result = CliRunner().invoke(commands.app, ["console", "--name", "blue"])
    assert (result.exit_code, result.stdout) == (0, f"http://{endpoint}/\n")
