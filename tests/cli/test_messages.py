"""What commands say to people."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest
from typer.testing import CliRunner

from etcray.cli.main import advice_on, app
from etcray.client.errors import CallError, Reach, error_for
from etcray.errors import ClusterNotFoundError, OptionsError
from etcray.launching import finding
from etcray.protocol.spec import Timing
from etcray.runtime import ray_connection, run_file, state_file
from etcray.support.processes import process_started
from etcray_storage import errors
from tests.member.local_cluster import make_spec


@pytest.mark.parametrize(
    ("known", "advice"),
    [
        (errors.ROOT_USER_NOT_EXIST, "etcray user add root"),
        (errors.NO_SPACE, "etcray status"),
        (errors.COMPACTED, "etcray log"),
        (errors.LEASE_NOT_FOUND, ""),
    ],
)
def test_an_error_that_has_a_way_out_names_it(known: errors.EtcdError, advice: str) -> None:
    told = advice_on(error_for(CallError(known.code, known.message, Reach.ANSWERED), writes=False))
    assert advice in told
    assert bool(told) == bool(advice)


def test_the_version_is_told() -> None:
    told = CliRunner().invoke(app, ["--version"])
    assert (told.exit_code, told.stdout) == (0, f"etcray {version('etcray')}\n")


@pytest.mark.slow
def test_text_in_another_encoding_is_refused_in_a_line() -> None:
    command = [sys.executable, "-m", "etcray.cli", "sql", b"SELECT 'caf\xe9'", "--endpoints=127.0.0.1:1"]
    told = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (told.returncode, told.stderr) == (2, "Error: the input is not valid UTF-8\n")


@pytest.mark.slow
def test_output_is_utf8_in_any_locale(tmp_path: Path) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text("leader-on: b\u00fcro\n", encoding="utf-8")
    command = [sys.executable, "-m", "etcray.cli", "config", "show", f"--config-file={file}"]
    narrow = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    for json in ([], ["--json"]):
        told = subprocess.run(
            [*command, *json], capture_output=True, check=False, cwd=tmp_path, env=os.environ | narrow
        )
        assert (told.returncode, told.stderr) == (0, b"")
        assert "b\u00fcro" in told.stdout.decode()


@pytest.mark.parametrize("option", ["--quota-backend-bytes", "--history-retention-age", "--backup-every"])
def test_an_amount_that_is_none_is_refused_with_its_option(option: str) -> None:
    """It may come from a file or the environment."""
    refused = CliRunner().invoke(app, ["up", option, "lots"]).exception
    assert str(refused).startswith(f"{option}: 'lots' is not a ")


def test_what_may_be_left_out_is_in_brackets() -> None:
    usage = CliRunner().invoke(app, ["lock", "--help"]).stdout.splitlines()[0]
    assert " [-- COMMAND]" in usage


def test_settings_are_shown_a_line_each(tmp_path: Path) -> None:
    """However long the path is where they are stored."""
    directory = tmp_path / ("d" * 100) / "test"
    directory.mkdir(parents=True)
    state_file.save(directory, make_spec(directory, 1, Timing()))
    shown = CliRunner().invoke(app, ["config", "show", "--name=test", f"--data-dir={directory.parent}"])
    lines = [line.split() for line in shown.stdout.splitlines()]
    assert ["--heartbeat-interval", "100", "stored"] in lines
    assert ["--history-retention-revisions", "off", "stored"] in lines
    assert lines[-1] == ["stored:", "in", str(directory / state_file.FILE_NAME)]


def test_settings_are_those_of_the_running_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "elsewhere" / "test"
    directory.mkdir(parents=True)
    state_file.save(directory, make_spec(directory, 1, Timing(heartbeat_ms=70)))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    show = ["config", "show", "--name=test"]
    assert "no cluster named 'test' is stored in ./etcray-data" in CliRunner().invoke(app, show).stdout
    launcher = {"process_id": 0, "process_started": 0.0, "is_command": True}
    record = run_file.RunRecord(name="test", data_directory=str(directory), ray_address="head:1", **launcher)
    monkeypatch.setattr(run_file, "read", {"test": record}.get)
    lines = [line.split() for line in CliRunner().invoke(app, show).stdout.splitlines()]
    assert ["--heartbeat-interval", "70", "stored"] in lines
    assert ["--data-dir", str(directory.parent), "the", "running", "cluster"] in lines
    other = CliRunner().invoke(app, [*show, "--data-dir=other"])
    assert f"has --data-dir {directory.parent}" in other.stderr
    assert "is stored in other" in other.stdout


@pytest.mark.parametrize(
    ("file", "environment", "refusal"),
    [
        ("nodes: 2", {}, "--nodes must be one of 1, 3, 5, 7, not 2"),
        ("nodes: 5", {}, "has 1 members, --nodes 5 asks for 5"),
        ("", {"ETCRAY_QUOTA_BACKEND_BYTES": "lots"}, "--quota-backend-bytes: 'lots' is not a size"),
        ("", {"ETCRAY_ELECTION_TIMEOUT": "300"}, "less than five times --heartbeat-interval 100"),
    ],
)
def test_settings_that_a_start_would_refuse_are_shown_and_refused(
    file: str, environment: dict[str, str], refusal: str, tmp_path: Path
) -> None:
    directory = tmp_path / "test"
    directory.mkdir()
    state_file.save(directory, make_spec(directory, 1, Timing()))
    (tmp_path / "etcd.yaml").write_text(file)
    words = ["config", "show", "--name=test", f"--data-dir={tmp_path}", f"--config-file={tmp_path}/etcd.yaml"]
    shown = CliRunner().invoke(app, words, env={**environment, "COLUMNS": "60"})
    assert isinstance(shown.exception, OptionsError)
    assert refusal in str(shown.exception)
    value, source = (file.removeprefix("nodes: "), "file") if file else next(iter(environment.items()))[::-1]
    assert any(value in line and source in line for line in shown.stdout.splitlines())


def test_who_asks_for_a_cluster_that_is_not_there_is_told_of_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(ray_connection, "started_here", lambda: "")
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    with pytest.raises(ClusterNotFoundError, match="`etcray up --name lost --data-dir DIRECTORY`"):
        finding.places("lost", None)
    run_file.write(
        run_file.RunRecord(
            name="here",
            data_directory=str(tmp_path),
            process_id=os.getpid(),
            process_started=process_started(os.getpid()),
            is_command=True,
        )
    )
    with pytest.raises(ClusterNotFoundError, match=r"Running clusters: here\. Choose one by its name"):
        finding.places("lost", None)
