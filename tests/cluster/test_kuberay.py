"""The manifest for Kubernetes fits KubeRay, and its layout survives a restart of every pod."""

from __future__ import annotations

import gzip
import json
import os
import re
import shlex
import shutil
import subprocess
import time
import tomllib
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml
from typer.testing import CliRunner

from etcray.cli.main import app
from etcray.config.option_table import LaunchOptions
from etcray.errors import ClusterRunningError
from etcray.launching import launch
from etcray.launching.facts import Running
from etcray.launching.inspection import gathering
from etcray.launching.rules import deciding
from tests.cluster.host_programs import Observer
from tests.cluster.hosts import PROGRAMS, Hosts
from tests.manual.markdown import ROOT
from tests.waiting import wait_for

MANIFEST = Path(__file__).parents[2] / "actors" / "deploy" / "kuberay.yaml"
SCHEMA = Path(__file__).with_name("raycluster_v1.json.gz")


def strict(schema: Any) -> Any:
    """Kubernetes drops what a resource does not have; a manifest should not say it."""
    if isinstance(schema, list):
        return [strict(one) for one in schema]
    if not isinstance(schema, dict):
        return schema
    stricter = {name: strict(value) for name, value in schema.items()}
    is_open = schema.get("x-kubernetes-preserve-unknown-fields") or "additionalProperties" in schema
    if schema.get("type") == "object" and isinstance(schema.get("properties"), dict) and not is_open:
        stricter["additionalProperties"] = False
    return stricter


@pytest.fixture(scope="module")
def documents() -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(MANIFEST.read_text()))


def of_kind(documents: list[dict[str, Any]], kind: str) -> dict[str, Any]:
    (spec,) = [one["spec"] for one in documents if one["kind"] == kind]
    return spec


def head_container(documents: list[dict[str, Any]]) -> dict[str, Any]:
    (head,) = of_kind(documents, "RayCluster")["headGroupSpec"]["template"]["spec"]["containers"]
    return head


@pytest.mark.slow
def test_the_manifest_matches_kuberays_schema(documents: list[dict[str, Any]]) -> None:
    schema = strict(json.loads(gzip.decompress(SCHEMA.read_bytes())))
    schema["properties"]["metadata"] = {"type": "object"}
    (cluster,) = [one for one in documents if one["kind"] == "RayCluster"]
    validator = jsonschema.Draft202012Validator(schema)  # `validate` would spend seconds on the schema itself
    validator.validate(cluster)
    cluster["spec"]["workerGroupSpecs"][0]["template"]["spec"]["hostnames"] = "wrong"
    with pytest.raises(jsonschema.ValidationError, match="hostnames"):
        validator.validate(cluster)


def test_each_worker_has_a_volume_and_is_behind_the_service_and_the_budget(documents):
    claims = {one["metadata"]["name"] for one in documents if one["kind"] == "PersistentVolumeClaim"}
    pods = [group["template"] for group in of_kind(documents, "RayCluster")["workerGroupSpecs"]]
    assert {pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] for pod in pods} == claims
    assert len(claims) == 3
    for pod in pods:
        labels = pod["metadata"]["labels"] | {"ray.io/cluster": "etcray"}  # KubeRay adds this one
        assert of_kind(documents, "Service")["selector"] == labels
        assert of_kind(documents, "PodDisruptionBudget")["selector"] == {"matchLabels": labels}


def test_the_head_service_keeps_kuberays_default_ports(documents):
    ports = {port["name"]: port["containerPort"] for port in head_container(documents)["ports"]}
    defaults = {"gcs-server": 6379, "dashboard": 8265, "client": 10001, "serve": 8000, "metrics": 8080}
    assert ports == defaults | {"etcd": 2379}


def test_the_image_is_built_from_all_that_a_wheel_needs(documents):
    text = MANIFEST.with_name("kuberay.Dockerfile").read_text()
    copied = {name for line in re.findall(r"COPY --chown=ray (.*) /tmp", text) for name in line.split()}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = ["pyproject.toml", project["project"]["readme"], wheel["hooks"]["custom"]["path"]]
    assert copied == {path.partition("/")[0] for path in (*needed, *wheel["packages"])}
    assert f"ray:{of_kind(documents, 'RayCluster')['rayVersion']}-" in text
    assert f"-t {head_container(documents)['image']} " in text


def test_the_command_that_starts_etcray_is_understood(documents):
    script = head_container(documents)["lifecycle"]["postStart"]["exec"]["command"][-1]
    command = script.partition("until etcray ")[2].partition(" 2>&1")[0]
    # An impossible number of members is rejected after all options were parsed.
    done = CliRunner().invoke(app, [*shlex.split(command), "--nodes", "2"])
    assert "--nodes must be one of" in str(done.exception)


@pytest.mark.parametrize("last", ["stopped by down", "found running"])
def test_the_hook_retries_a_failed_start_but_never_undoes_a_stop(documents, tmp_path, last):
    facts = gathering.of_options(LaunchOptions(is_command=True), tmp_path)
    with pytest.raises(ClusterRunningError) as refusal:
        launch.accepted(deciding.decide(facts._replace(running=Running(has_supervisor=True, spec=facts.new))))
    end = "return 0" if last == "stopped by down" else f"echo {shlex.quote(str(refusal.value))} >&2; return 1"
    stand_ins = f"""
        etcray() {{
            echo >>starts
            case $(wc -l <starts) in 1|2) echo 'cannot join Ray' >&2; return 1;; 3) {end};; esac
        }}
        sleep() {{ :; }}
    """
    *shell, script = head_container(documents)["lifecycle"]["postStart"]["exec"]["command"]
    script = script.replace("/proc/1/fd/1", "output").replace("/tmp/", "")
    subprocess.run([*shell, f"{stand_ins}{script} wait"], cwd=tmp_path, check=True)
    assert (tmp_path / "starts").read_text() == "\n" * 3
    assert (tmp_path / "output").read_text().count("cannot join Ray") == 2


def test_the_image_has_a_ray_that_drains_on_sigterm(documents):
    pinned = of_kind(documents, "RayCluster")["rayVersion"]
    assert tuple(map(int, pinned.split("."))) >= (2, 61), "2.56 has no RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"


HEAD, WORKERS, CLIENT = 1, (2, 3, 4), 5
START_SECONDS = 150.0
DRIVER = ("python", "-m", "tests.cluster.kuberay_programs")


class Pods:
    """The manifest's pods as hosts, with its parameters and its hook. Only workers keep their disks."""

    def __init__(self, hosts: Hosts, documents: list[dict[str, Any]]) -> None:
        self.hosts = hosts
        spec = of_kind(documents, "RayCluster")
        self._groups = dict(enumerate([spec["headGroupSpec"], *spec["workerGroupSpecs"]], HEAD))
        self._hook = head_container(documents)["lifecycle"]["postStart"]["exec"]["command"]

    def start(self, *numbers: int) -> None:
        hosts = self.hosts
        for number in numbers:
            hosts.run(number, "ip", "route", "add", "default", "dev", "eth0")  # Ray finds its address by it
        if HEAD in numbers:
            shutil.rmtree(hosts.disk(HEAD) / "data", ignore_errors=True)
            script = re.sub("/tmp(?=/)|(?=/data)", lambda _: str(hosts.directory), self._hook[-1])
            script = script.replace("/proc/1/fd/1", f"{hosts.directory}/etcray.log")
            hosts.run(HEAD, "env", "RAY_ADDRESS=127.0.0.1:6379", *self._hook[:-1], script)
        for number in numbers:
            # KubeRay pastes the parameters into a shell command.
            flags = " ".join(
                f"--{key}={value}" for key, value in self._groups[number]["rayStartParams"].items()
            )
            hosts.start_ray(number, options=shlex.split(flags), block=True)
        service = hosts.disk(CLIENT) / "endpoints.new"
        service.write_text(",".join(hosts.addresses[number] for number in WORKERS))
        service.rename(service.with_suffix(""))

    def observer(self) -> Observer:
        program = self.hosts.start(HEAD, *DRIVER, "tell")
        self.hosts.running.append(program)
        return Observer(program)

    def wait_for_members(self, observer: Observer, *numbers: int) -> dict[str, Any]:
        """Until each of these workers has a member that is ready, and passes its readiness probe; and the
        history's two copies are on workers."""
        addresses = sorted(self.hosts.addresses[number] for number in numbers)

        def are_ready() -> bool:
            status = observer.status()
            ready = [one["node"] for one in status["members"] if one["ready"] and not one["learner"]]
            gateways = {one["node"] for one in status["gateways"] if one["phase"] == "serving"}
            copies = {
                one["node"] for one in (status["history"], *status["history_standbys"]) if one["is_usable"]
            }
            has_history = len(copies & set(addresses)) >= len(addresses) - 1
            return (
                status["ready"] and has_history and sorted(ready) == addresses and gateways >= set(addresses)
            )

        deadline = time.monotonic() + START_SECONDS
        while not are_ready():
            assert time.monotonic() < deadline, observer.status()
        self.hosts.run(CLIENT, *DRIVER, "probe", *addresses)
        return observer.status()


@pytest.fixture
def pods(documents, monkeypatch):
    monkeypatch.setenv("PATH", f"{PROGRAMS}{os.pathsep}{os.environ['PATH']}")
    hosts = Hosts(5)
    hosts.variables = {one["name"]: one["value"] for one in head_container(documents)["env"]}
    hosts.variables["RAY_health_check_period_ms"] = "3000"  # Ray's default, on which the manifest counts
    yield Pods(hosts, documents)
    for log in (*hosts.disk(HEAD).glob("etcray.log"), *hosts.disk(HEAD).glob("data/*/supervisor.log")):
        print(log.read_text())
    hosts.end()


@pytest.mark.cluster
@pytest.mark.long(part="hosts")
@pytest.mark.timeout(900)
def test_every_pod_restarts_with_a_new_address_and_nothing_is_lost(pods):
    hosts = pods.hosts
    pods.start(HEAD, *WORKERS)
    observer = pods.observer()
    first = pods.wait_for_members(observer, *WORKERS)
    writer = hosts.start(CLIENT, *DRIVER, "write", f"{hosts.directory}/endpoints")
    hosts.running.append(writer)
    written = Observer(writer)

    # 1. The workers are deleted one at a time, and return with their volumes.
    for number in WORKERS:
        hosts.terminate(number)
        hosts.restart(number)
        stopped = written.status()["count"]
        wait_for(lambda at=stopped: written.status()["count"] > at, "writes with two workers")
        pods.start(number)
        pods.wait_for_members(observer, *WORKERS)
    print("after the workers:", written.status())

    # A worker that loses power stays in Ray's list, beside its successor.
    hosts.restart(WORKERS[0])
    pods.start(WORKERS[0])
    pods.wait_for_members(observer, *WORKERS)

    # 2. The head is deleted, which ends Ray on all workers. Two of them are enough for the next start.
    for number in (HEAD, *WORKERS):
        hosts.restart(number)
    pods.start(HEAD, *WORKERS[1:])
    observer = pods.observer()
    pods.wait_for_members(observer, *WORKERS[1:])
    count = written.status()["count"]
    wait_for(lambda: written.status()["count"] > count, "writes with the new head")
    pods.start(WORKERS[0])
    last = pods.wait_for_members(observer, *WORKERS)

    assert last["cluster_id"] == first["cluster_id"]
    assert {one["id"] for one in last["members"]} == {one["id"] for one in first["members"]}
    print("after the head:", told := written.status())
    hosts.run(CLIENT, *DRIVER, "check", hosts.addresses[WORKERS[0]], str(told["count"]))
