"""Paths in a Ray job, runtime environments, and the choice of a cluster; all without Ray."""

import io
import itertools
import os
import re
import tomllib
import zipfile
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from etcray import Cluster
from etcray.cli.main import app
from etcray.cli.options import Running
from etcray.config.option_table import LaunchOptions
from etcray.config.options import applied, in_force
from etcray.errors import ClusterRunningError, NodeError, OptionsError
from etcray.launching import survivors
from etcray.launching.facts import Running as StillRunning
from etcray.launching.inspection import gathering, probing
from etcray.launching.launch import accepted, checked
from etcray.launching.nodes import environments
from etcray.launching.rules import deciding
from etcray.protocol.spec import NodePin, Settings
from etcray.runtime import ray_connection, ray_runtime, run_file
from etcray.support import release
from etcray.support.job_paths import persistent_path, to_read
from etcray.support.processes import process_started
from tests.config.test_configuration import options
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.launching.steps import with_stored
from tests.transport.conftest import own_run_directory
from tests.waiting import wait_for

__all__ = ["own_run_directory"]


@pytest.fixture
def package(tmp_path, monkeypatch):
    """The working directory of a job."""
    directory = tmp_path / "ray/session/runtime_resources/working_dir_files/_ray_pkg_1"
    directory.mkdir(parents=True)
    (tmp_path / "home").mkdir()
    monkeypatch.chdir(directory)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return directory


def test_relative_paths_of_a_job_start_at_home(package, tmp_path):
    home = tmp_path / "home"
    assert persistent_path("./data") == to_read("data") == persistent_path("~/data") == home / "data"
    assert persistent_path(tmp_path / "disk") == tmp_path / "disk"
    chosen = options("--backup-dir=backups")
    assert in_force(checked(chosen, home)[1], chosen, home).history.backups.directory == str(home / "backups")
    (package / "uploaded").mkdir()
    assert to_read("uploaded") == Path("uploaded")


def test_what_could_only_be_in_the_cache_is_refused(package, tmp_path):
    (tmp_path / "link").symlink_to(package)
    for path in (package / "data", tmp_path / "link/data", "../data"):
        with pytest.raises(OptionsError, match=r"package cache.*Give an absolute path"):
            Cluster.launch(data_dir=path)
    (package / "data/default").mkdir(parents=True)
    with pytest.raises(OptionsError, match=r"data has files.*Copy"):
        Cluster.launch(data_dir="data")
    assert not list((tmp_path / "home").iterdir())


def test_an_environment_is_json_a_file_or_a_section(tmp_path):
    wanted = "auto", {"pip": ["duckdb"]}
    (tmp_path / "env.yaml").write_text("pip: [duckdb]\n")
    (tmp_path / "etcd.yaml").write_text("runtime-env:\n  pip: [duckdb]\n")
    in_section = options(f"--config-file={tmp_path}/etcd.yaml").runtime_env
    for value in ('{"pip": ["duckdb"]}', f"{tmp_path}/env.yaml", {"pip": ["duckdb"]}, in_section):
        assert environments.parse(value) == wanted
    (tmp_path / "list.yaml").write_text("- duckdb\n")
    for value, problem in (
        ("always", "must be auto,"),
        ("{", "not valid"),
        (f"{tmp_path}/list.yaml", "mapping"),
    ):
        with pytest.raises(OptionsError, match=problem):
            environments.parse(value)


def test_the_dependencies_of_actors_are_all_but_those_of_the_command():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    names = {re.split(r"[^\w-]", line)[0] for line in project["dependencies"]}
    assert names - environments.DEPENDENCIES.keys() == {"ray", "typer", "pyyaml", "rich", "prompt_toolkit"}


def test_a_worker_reports_what_keeps_it_from_running_etcray():
    probe, packages = environments.prober(), environments.PACKAGES
    assert probe(packages, ["msgspec"], ["msgspec>=0.1"], ["json"]).keys() == {"sources"}
    assert "problem" not in probe(packages, list(environments.DEPENDENCIES.values()), [], [])
    assert probe(["absent"], [], [], []) == {"lacks": "yes", "problem": "etcray is not installed"}
    assert probe(packages, ["absent.inner"], [], [])["problem"] == "No module named 'absent.inner'"
    assert "and etcray needs msgspec<0.1" in probe(packages, [], ["msgspec<0.1"], [])["problem"]
    assert probe(packages, [], [], ["json.absent"])["problem"].startswith("ModuleNotFoundError")


class Nodes:
    """In place of a Ray cluster. `report` answers for a node, given the files that were shipped."""

    def __init__(self, monkeypatch, report):
        self.packages, self.told = {}, []
        nodes = [
            {"NodeID": name, "NodeManagerHostname": name, "NodeManagerAddress": address, "NodeName": address}
            for name, address in (("head", "10.0.0.1"), ("gpu", "10.0.0.2"))
        ]

        def run_on(node, *_):
            uri = ray_runtime._in_environment().get("runtime_env", {}).get("py_modules", [None])[0]
            return report(node, zipfile.ZipFile(io.BytesIO(self.packages[uri])).namelist() if uri else [])

        monkeypatch.setattr(ray_runtime, "nodes_from_here", lambda: nodes)
        monkeypatch.setattr(ray_runtime, "job_environment", lambda: {"py_modules": ["gcs://job.zip"]})
        monkeypatch.setattr(ray_runtime, "upload_package", self.packages.__setitem__)
        monkeypatch.setattr(ray_runtime, "run_on", run_on)
        monkeypatch.setattr(ray_runtime, "outcomes", lambda tasks, seconds: dict(tasks))

    def prepare(self, **chosen):
        options = LaunchOptions(**chosen)
        return environments.prepare(options, applied(Settings(), options).placement, self.told.append)


def test_nothing_is_shipped_to_nodes_that_have_etcray(monkeypatch):
    nodes = Nodes(monkeypatch, lambda node, files: {"sources": "other"} if node == "gpu" else {})
    assert (nodes.prepare(), nodes.packages) == ({}, {})
    assert "another version of etcray is installed on Ray node 10.0.0.2 (gpu)" in nodes.told[0]


def test_compiled_modules_are_left_out_if_a_node_cannot_load_them(monkeypatch, tmp_path):
    def report(node, files):
        if not files:
            return {"lacks": "yes", "problem": "etcray is not installed"}
        return {"import_fails": "yes", "problem": "GLIBC"} if "etcray/a.so" in files else {}

    files = {f"etcray/{name}": tmp_path / name for name in ("a.py", "a.so")}
    for path in files.values():
        path.touch()
    monkeypatch.setattr(environments, "_files", files.items)
    nodes = Nodes(monkeypatch, report)
    environment = nodes.prepare()
    _, sources = nodes.packages
    assert environment["py_modules"] == [sources, "gcs://job.zip"]
    assert environments.added_to(environment) == {"py_modules": [sources]}


def test_a_node_that_cannot_run_it_is_an_error_if_it_may_get_a_member(monkeypatch):
    nodes = Nodes(
        monkeypatch, lambda node, files: {"problem": "No module named 'duckdb'"} if node == "gpu" else {}
    )
    with pytest.raises(NodeError, match=r"on Ray node 10\.0\.0\.2 \(gpu\): No module named 'duckdb'"):
        nodes.prepare()
    assert nodes.prepare(members_on="10.0.0.1") == {}
    assert nodes.told.pop().endswith("No gateway runs there")
    assert (nodes.prepare(members_on="10.0.0.1", gateways_on="10.0.0.1"), nodes.told) == ({}, [])


def test_a_command_without_a_name_takes_default_or_the_only_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCRAY_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(ray_connection, "started_here", lambda: "")
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)

    def launch(name):
        launcher = {"process_id": os.getpid(), "process_started": process_started(os.getpid())}
        run_file.write(
            run_file.RunRecord(name=name, data_directory=f"{tmp_path}/{name}", is_command=False, **launcher)
        )

    assert Running().name == "default"
    assert CliRunner().invoke(app, ["list"]).stdout == "no cluster is running\n"
    launch("jobs")
    assert (Running().name, Running(given_name="other").name) == ("jobs", "other")
    monkeypatch.chdir(tmp_path)
    assert [Running().or_stored_in(data).name for data in ("./etcray-data", "other")] == ["jobs", "default"]
    (tmp_path / "etcray-data/default").mkdir(parents=True)
    assert Running().or_stored_in("./etcray-data").name == "default"
    launch("locks")
    with pytest.raises(OptionsError, match="several clusters are running: jobs, locks"):
        _ = Running().name
    rows = CliRunner().invoke(app, ["list"]).stdout.splitlines()[1:]
    assert [row.split()[:2] for row in rows] == [["jobs", "starting"], ["locks", "starting"]]
    launch("default")
    assert Running().name == "default"


DESTRUCTIVE = (
    "down", "history prune --all", "history erase key", "delete --yes", "recover --yes", "resize 1",
    "member remove a", "member replace a", "backup --keep 1", "backup --take-over",
    "config set history-retention-bytes=1G",
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("command", DESTRUCTIVE)
def test_a_destructive_command_names_its_cluster_and_never_prefers_one(command, tmp_path, monkeypatch):
    class Reached(Exception):
        pass

    def reach(name, *_arguments, **_keywords):
        raise Reached(os.path.basename(name))

    monkeypatch.setattr(ray_connection, "started_here", lambda: "")
    monkeypatch.setattr(ray_connection, "is_connected", lambda: False)
    for acting in ("cluster.Cluster.connect", "operations.deleting.delete", "operations.recovery.Recovery"):
        monkeypatch.setattr(f"etcray.{acting}", reach)
    launcher = {"process_id": os.getpid(), "process_started": process_started(os.getpid())}
    only_stopped = command.startswith(("delete", "recover"))
    uses_disk = only_stopped or command.startswith("history")
    for states in itertools.product(("absent", "stopped", "running"), repeat=2):
        (home := tmp_path / "-".join(states)).mkdir()
        monkeypatch.chdir(home)
        monkeypatch.setenv("ETCRAY_RUN_DIR", str(home))
        clusters = dict(zip(("default", "jobs"), states, strict=True))
        for name, state in clusters.items():
            if state != "absent":
                (home / "etcray-data" / name).mkdir(parents=True)
                (home / "etcray-data" / name / "cluster.json").touch()
            if state == "running":
                run_file.write(run_file.RunRecord(name=name, data_directory="", is_command=False, **launcher))
        done = CliRunner().invoke(app, command.split())
        if states == ("running", "running") or (
            uses_disk and states[0] == "stopped" and states[1] != "absent"
        ):
            assert isinstance(done.exception, OptionsError), states
            assert re.search("could mean default.* or jobs.*--name", str(done.exception))
        elif uses_disk and states == ("absent", "stopped"):
            assert "could mean jobs (stopped). Choose with --name" in str(done.exception)
        else:
            name = "jobs" if states[1] == "running" and not only_stopped else "default"
            assert (repr(done.exception), done.stderr) == (f"Reached({name!r})", f"using cluster {name}\n")
        assert repr(CliRunner().invoke(app, [*command.split(), "--name=jobs"]).exception) == "Reached('jobs')"


@pytest.mark.slow
def test_members_outside_ray_are_recognised_by_their_ids(tmp_path, monkeypatch):
    monkeypatch.setattr(probing, "ANSWER_SECONDS", 60.0)
    monkeypatch.setattr(probing, "CONNECT_SECONDS", 60.0)
    pin = NodePin(hostname="worker", address="127.0.0.1")

    def pinned(spec):
        members = tuple(msgspec.structs.replace(member, pin=pin) for member in spec.members)
        return msgspec.structs.replace(spec, members=members, gateways=())

    with ServedCluster(tmp_path / "cluster") as served:
        spec = pinned(served.spec)

        def all_answer():
            left = survivors.find(spec, [served.address])
            return (left is not None and left.has_quorum and len(left.members) == 3) or None

        wait_for(all_answer, "three members with a quorum")

        def is_refused():
            try:
                facts = with_stored(spec, tmp_path)._replace(
                    running=StillRunning(SimpleNamespace(endpoints=[served.address]))
                )
                accepted(deciding.decide(gathering.with_survivors(facts)))
            except ClusterRunningError as error:
                return f"still serves at {served.address}" in str(error) or None

        wait_for(is_refused, "a refusal, which needs a leader")
        assert (
            survivors.find(pinned(checked(LaunchOptions(), tmp_path / "other")[1]), [served.address]) is None
        )


def test_a_shipped_copy_knows_the_version_of_its_launcher(tmp_path, monkeypatch):
    monkeypatch.setattr(environments, "VERSION", "9.8.7")
    zipfile.ZipFile(io.BytesIO(environments._zipped({}))).extractall(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert release.installed() == "9.8.7"
