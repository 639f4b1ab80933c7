"""An empty cluster does not start in place of a stored one, and advice after a crash leads to the data."""

import os
import shutil

import msgspec
import pytest

from etcray.config.options import LaunchOptions
from etcray.errors import ClusterNotFoundError, OptionsError
from etcray.launching import finding
from etcray.launching.launch import checked
from etcray.protocol.spec import GatewaySpec
from etcray.runtime import ray_connection, run_file, state_file
from etcray.support.processes import process_started


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A data directory with the stopped cluster `host-a`, which served on port 2379."""
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path / "run"))
    directory = tmp_path / "lib" / "data" / "host-a"
    _, spec = checked(LaunchOptions(name="host-a"), directory)
    spec = msgspec.structs.replace(spec, gateways=(GatewaySpec(index=0, host="127.0.0.1", port=2379),))
    for place in (directory, directory / "member1"):
        place.mkdir(parents=True)
        state_file.save(place, spec)
    state_file.LaunchLock(directory).release()
    return directory.parent


def start(data, name, **options):
    """The stored cluster that `etcray up` would continue, or None for a new one."""
    options = LaunchOptions(**{"name": name, "data_dir": str(data), "is_command": True} | options)
    return checked(options, data / name)[0]


def record(data, started):
    return run_file.RunRecord(
        name="host-a",
        data_directory=str(data / "host-a"),
        process_id=os.getpid(),
        process_started=started,
        is_command=True,
        ray_address="127.0.0.1:1",
        ray_directory="/gone",
    )


@pytest.mark.parametrize(
    ("name", "listen", "etcd_name"),
    [
        ("host-b", None, ""),
        ("host-b", "127.0.0.2:2379", ""),
        ("host-b", "127.0.0.1:2400", "host-b"),
        ("default", "127.0.0.1:2400", ""),
    ],
)
def test_a_changed_or_forgotten_name_is_refused(data, monkeypatch, name, listen, etcd_name):
    monkeypatch.setenv("ETCD_NAME", etcd_name)
    with pytest.raises(OptionsError, match=f"use --name host-a --data-dir {data}\\. "):
        start(data, name, listen=listen)


@pytest.mark.parametrize("state", [None, b"damaged"])
def test_data_counts_without_a_readable_state_file(data, state):
    path = data / "host-a" / state_file.FILE_NAME
    path.unlink() if state is None else path.write_bytes(state)
    with pytest.raises(OptionsError, match=f"use --name host-a --data-dir {data}\\. "):
        start(data, "host-b")


@pytest.mark.parametrize("level", ["host-a", "host-a/member1", ".."])
def test_a_data_directory_at_the_wrong_level_is_refused(data, level):
    with pytest.raises(OptionsError, match=f"use --name host-a --data-dir {data}"):
        start((data / level).resolve(), "host-a")


def test_what_is_plainly_asked_for_starts(data):
    assert start(data, "host-a").name == "host-a"
    assert start(data, "jobs", listen="127.0.0.1:2400") is None
    assert start(data, "jobs", listen="127.0.0.1:0") is None
    assert start(data, "jobs", is_command=False) is None
    run_file.write(record(data, process_started(os.getpid())))
    assert start(data, "default", listen="127.0.0.1:2400") is None, "host-a runs, so it is not replaced"


def test_foreign_files_are_no_cluster(data):
    shutil.rmtree(data / "host-a")
    (data / "lost+found").mkdir()
    (data / "other").mkdir()
    (data / "other" / state_file.FILE_NAME).write_text('{"of": "another program"}')
    assert start(data, "default") is None


def test_the_advice_after_a_crash_has_the_data_directory(data, monkeypatch):
    monkeypatch.setattr(ray_connection, "started_here", lambda: "")
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    run_file.write(record(data, started=1.0))
    with pytest.raises(ClusterNotFoundError, match=f"`etcray up --name host-a --data-dir {data}`"):
        finding.places("host-a", None)
