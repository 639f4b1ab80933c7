"""On a Ray that demands a token, a host without it gets nothing, and the nodes need no setting."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator

import pytest

from tests.cluster.hosts import Hosts

pytestmark = pytest.mark.cluster

PROGRAM = """
import json, subprocess, sys, ray
from etcray import Cluster

def say(value):
    print("=" + json.dumps(value), flush=True)
    sys.stdin.readline()

ray.init(sys.argv[1], logging_level="ERROR")
options = {"nodes": 1, "history": False, "transport": "direct", "members_on": "10.99.0.1"}
cluster = Cluster.launch(data_dir=sys.argv[2], **options)
kv = cluster.client(timeout=30)
kv.put("a", "private")
cluster.client_urls(cluster.status())
listening = subprocess.check_output(["ss", "-Hltnp", "src", "10.99.0.1"], text=True).splitlines()
own = [f"pid={actor.process_id}," for actor in cluster.status().actors if actor.node == "10.99.0.1"]
say([line.split()[3] for line in listening if any(pid in line for pid in own)])

@ray.remote(resources={"node:10.99.0.2": 0.01})
def fail_over(kv, gateway):
    before = kv.get("a").value.decode()
    subprocess.run(["kill", "-STOP", str(gateway)], check=True)
    try:
        return before, kv.get("a").value.decode()
    finally:
        subprocess.run(["kill", "-CONT", str(gateway)])

(gateway,) = (one.process_id for one in cluster.status().gateways if one.node == "10.99.0.2")
say(ray.get(fail_over.remote(kv, gateway)))
kv.auth.add_user("root", "secret")
kv.auth.grant_role("root", "root")
kv.auth.enable()
say("enabled")
"""
OUTSIDER = """
import sys
from etcray.client import Client, EtcrayError

for endpoint in sys.argv[2:]:
    try:
        print(Client(endpoint, 1.5, **eval(sys.argv[1])).get("a").value.decode())
    except EtcrayError:
        print("nothing")
"""


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    machine = Hosts(3)
    yield machine
    machine.end()


def test_only_the_nodes_are_served_until_there_are_users(hosts: Hosts) -> None:
    """The second node connects from another address than the one by which Ray knows it."""
    hosts.variables = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(32)}
    hosts.run(2, "ip", "addr", "add", "10.99.0.102/24", "dev", "eth0")
    hosts.run(2, "ip", "route", "add", "10.99.0.1", "dev", "eth0", "src", "10.99.0.102")
    program = hosts.start(1, "python", "-c", PROGRAM, hosts.start_ray(1, 2), str(hosts.directory / "data"))
    hosts.running.append(program)
    hosts.variables = {}

    def told() -> object:
        line = next((line for line in program.stdout if line.startswith("=")), "")
        assert line, program.communicate()[1]
        return json.loads(line[1:])

    def outsider(options: str, *endpoints: str) -> set[str]:
        return set(hosts.run(3, "python", "-c", OUTSIDER, options, *endpoints).split())

    ports = told()
    assert "10.99.0.1:2379" in ports
    assert outsider("{}", *ports, "10.99.0.2:2379") == {"nothing"}
    print(file=program.stdin, flush=True)
    assert told() == ["private", "private"]
    print(file=program.stdin, flush=True)
    assert told() == "enabled"
    assert outsider("{}", "10.99.0.2:2379") == {"nothing"}
    assert outsider("dict(user='root', password='secret')", "10.99.0.2:2379") == {"private"}
