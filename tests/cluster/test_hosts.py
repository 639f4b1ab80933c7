"""A Ray cluster of several hosts: TLS, firewalls, and the loss of the head. See also `test_churn`."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.churn import PROGRAMS, leader
from tests.cluster.host_programs import Observer
from tests.cluster.hosts import Hosts
from tests.logs.machines import check_that_any_machine_shows_the_logs_of_all
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

ANALYST = """
import json, sys, urllib.error, urllib.request, psycopg
from etcray import Client

def by_http(host, query):
    request = urllib.request.Request(f"http://{host}:2379/sql", json.dumps({"query": query}).encode())
    try:
        return json.load(urllib.request.urlopen(request, timeout=30))["rows"]
    except urllib.error.HTTPError as error:
        return [error.code, json.load(error)["message"]]

def by_client(host, query):
    with Client(f"{host}:2379", timeout=30) as client:
        return client.sql(query).fetchall()

def by_postgres(host, query):
    with psycopg.connect(host=host, port=5432, user="analyst", connect_timeout=30) as connection:
        return connection.execute(query).fetchall()

def view(host):
    return json.load(urllib.request.urlopen(f"http://{host}:2379/cluster/status", timeout=30))

for line in sys.stdin:
    function, *arguments = json.loads(line)
    print(json.dumps(globals()[function](*arguments)), flush=True)
"""
"""Uses the gateways without Ray."""


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    machine = Hosts(3)
    yield machine
    machine.end()


def observer_on(hosts: Hosts, number: int = 1) -> Observer:
    program = hosts.start(number, *PROGRAMS, "tell")
    hosts.running.append(program)
    return Observer(program)


def keys_written(writer: subprocess.Popen[str]) -> int:
    """By the program `write_on`."""
    assert writer.stdin is not None
    assert writer.stdout is not None
    with suppress(BrokenPipeError):
        writer.stdin.write("\n")
        writer.stdin.flush()
    line = writer.stdout.readline()
    assert line, writer.communicate()[1]
    return int(line)


def analyst_on(hosts: Hosts, number: int) -> Callable[..., Any]:
    """Calls a function of `ANALYST` for that host's gateway."""
    program = hosts.start(number, "python", "-c", ANALYST)
    hosts.running.append(program)

    def ask(function: str, *arguments: str) -> Any:
        assert program.stdout is not None
        print(json.dumps([function, hosts.addresses[number], *arguments]), file=program.stdin, flush=True)
        line = program.stdout.readline()
        assert line, program.communicate()[1]
        return json.loads(line)

    return ask


def test_hosts_speak_tls_with_each_other_and_with_clients(hosts: Hosts, monkeypatch) -> None:
    """With generated certificates, on an unpatched `ray start`."""
    monkeypatch.setenv("CI_STOCK_RAY", "1")
    loader = "from importlib.util import find_spec; print(type(find_spec('ray').loader).__name__)"
    assert hosts.run(1, "python", "-c", loader) == "SourceFileLoader\n"
    ray = hosts.start_ray(1, 2, stock=True)
    for number in (1, 2):
        commands = hosts.run(number, "sh", "-c", "cat /proc/[0-9]*/cmdline")
        assert "dashboard/agent.py" in commands
        assert "idle_agent" not in commands
    data = str(hosts.directory / "data")
    up = ["--address", ray, "--name", "jobs", "--data-dir", data, "--auto-tls", "--detach"]
    hosts.run(1, "etcray", "up", *up)
    observer = observer_on(hosts)
    assert observer.status()["endpoints"] == [f"https://10.99.0.{number}:2379" for number in (1, 2)]
    answers = json.loads(hosts.run(2, *PROGRAMS, "everywhere").splitlines()[-1])
    assert answers == {f"10.99.0.{number}": [f"https://10.99.0.{number}:2379", "a task"] for number in (1, 2)}
    own = hosts.directory / "host1" / "data" / "jobs"
    assert observer.status()["transport"] == "direct", "this Ray would send keys and values in the clear"
    assert "this Ray cluster has no token authentication" in (own / "up.log").read_text()


@pytest.mark.timeout(600)
@pytest.mark.long(part="options")
def test_behind_a_firewall_ray_serves_and_direct_names_the_port_that_it_needs(hosts: Hosts) -> None:
    for number in (1, 2):
        hosts.allow_only(number, "2379, 2390-2391")
    ray = hosts.start_ray(1, 2)
    data = str(hosts.directory / "data")
    up = ("etcray", "up", "--address", ray, "--name", "jobs", "--data-dir", data, "--detach")

    def serves_everywhere() -> None:
        for number in (1, 2):
            hosts.run(number, "etcray", "put", "key", str(number))
            assert hosts.run(3 - number, "etcray", "get", "key", "--print-value-only").strip() == str(number)

    def down() -> None:
        hosts.run(1, "etcray", "down", "--name", "jobs")

    hosts.run(1, *up)
    serves_everywhere()
    check_that_any_machine_shows_the_logs_of_all(hosts, data)

    up += ("--no-history",)
    hosts.run(1, *up, "--transport", "direct", "--transport-ports", "2380-2381")  # one host has a quorum
    observer = observer_on(hosts)

    def is_named() -> bool:
        told = [member["explanation"] for member in observer.status()["members"]]
        return any(
            re.search(r"cannot reach member\d at 10\.99\.0\.2:2380 \(timed out\)", one) for one in told
        )

    wait_for(is_named, "the address in the status")
    observer.end()
    down()

    hosts.run(1, *up, "--transport-ports", "2390-2391")
    serves_everywhere()


@pytest.mark.long(part="scenarios")
@pytest.mark.timeout(360)  # its last start waits 60 s for the lost head's disk
def test_an_unsteady_host_and_the_loss_of_the_head_cost_no_acknowledged_write(
    hosts: Hosts, tmp_path: Path
) -> None:
    ray = hosts.start_ray(1, 2, 3)
    where = ("--name", "jobs", "--data-dir", str(hosts.directory / "data"))
    shared = tmp_path / "backups"
    history = ("--backup-dir", str(shared), "--backup-continuous", "--listen-sql", "0.0.0.0:5432")
    placed = ("--leader-on", Hosts.address(3))
    hosts.run(1, "etcray", "up", "--address", ray, *where, *history, *placed, "--detach")
    ask = analyst_on(hosts, 2)
    writer = hosts.start(2, *PROGRAMS, "write_on")
    hosts.running.append(writer)
    assert writer.stdout is not None
    assert writer.stdout.readline() == "begun\n"

    # 1. Each host in turn is on and off: what it says and hears is late, or lost.
    for number in (3, 2, 1):
        for seconds in (0.1, 0.3, 0.5, 0.7):
            hosts.unplug(number)
            time.sleep(seconds)
            hosts.plug(number)
            time.sleep(seconds)
    with_the_head = keys_written(writer)

    def standby_of_the_head() -> Any:
        told = ask("view")["supervised"]
        copies = (
            [one for one in (told["history"], *told["history_standbys"]) if one["is_usable"]] if told else []
        )
        return len(copies) == 2 and copies[0]["node"] == Hosts.address(1) and copies[1]

    standby = wait_for(standby_of_the_head, "the active copy of the history on the head, and a standby")
    # Gateways need the head to connect to the standby, and learn of it just after the status shows it.
    ((current,),) = ask("by_http", "SELECT max(mod_revision) FROM kv")
    wait_for(lambda: ask("view")["history"]["backup"]["revision"] > current, "a backup of a later write")
    count = "SELECT count(*) FROM kv"

    # 2. Ray's control service is gone for good: the other hosts serve on, and no call fails.
    hosts.kill(1)
    lost_at = time.monotonic()
    first = ask("by_http", count)
    assert isinstance(first[0], list), first
    assert first[0][0] >= with_the_head
    print(f"SQL answered after {time.monotonic() - lost_at:.1f} s")
    time.sleep(max(0.0, lost_at + 15.0 - time.monotonic()))
    written = keys_written(writer)
    assert written > max(50, with_the_head)

    # The supervisor and the active copy were on the head. The standby answers SQL, and makes the backups.
    assert [ask(way, count) for way in ("by_http", "by_client", "by_postgres")] == [[[written]]] * 3
    ((revision,),) = ask("by_http", "SELECT max(mod_revision) FROM kv")
    wait_for(lambda: (ask("view")["history"]["backup"] or {}).get("revision") == revision, "the last write")
    print(f"every write was backed up after {time.monotonic() - lost_at:.1f} s")
    assert f"revisions 1 to {revision}," in hosts.run(2, "etcray", "backup", "--check", str(shared))

    # Without any copy, a query fails and says why.
    hosts.run(int(standby["node"].rpartition(".")[2]), "sh", "-c", f"kill -9 {standby['process_id']}")
    status, message = ask("by_http", count)
    print(f"after {time.monotonic() - lost_at:.1f} s: {message}")
    assert status == 503
    assert re.search(r"no copy of the history answers \(.*history: \w", message)
    assert f"{standby['name']}: " in message

    # 3. The other hosts return with new addresses and names. A new Ray finds two of three disks, a majority.
    for number in (2, 3):
        hosts.restart(number)
    ray = hosts.start_ray(2, 3, head=2)
    endpoint = f"{hosts.addresses[2]}:2379"
    changed = ("--transport", "direct", "--listen", endpoint, "--leader-on", hosts.addresses[3])
    hosts.run(2, "etcray", "up", "--address", ray, *where, *changed, "--detach")
    values = hosts.run(
        3, "etcray", "get", "--endpoints", endpoint, "--print-value-only", "--prefix", "/count/"
    )
    assert sorted(map(int, values.split())) == list(range(written))

    # 4. `--leader-on` takes leadership back, also where only one machine has a gateway.
    observer = observer_on(hosts, 2)
    names = {member["node"]: member["name"] for member in observer.status()["members"]}
    hosts.run(2, "etcray", "move-leader", "--name", "jobs", names[hosts.addresses[2]])
    wait_for(lambda: leader(observer.status()).get("node") == hosts.addresses[3], "the leader of --leader-on")
