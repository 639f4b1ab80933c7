"""`etcray console`: which address it opens."""

from __future__ import annotations

import socket
import webbrowser

import pytest

from etcray.cli.cluster.console import open_console
from etcray.errors import ClusterError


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
    with pytest.raises(ClusterError, match="Is the cluster running"):
        open_console(f"127.0.0.1:{port}")
