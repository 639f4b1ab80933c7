"""The history outlives its machine, although Ray is slow to declare the node dead."""

import json
import time

import pytest

from etcray_storage.backup.overview import overview_of
from tests.cluster.host_programs import Observer
from tests.cluster.hosts import PROGRAMS, Hosts
from tests.cluster.ray_nodes import FAST_HEALTH_CHECKS
from tests.examples.blocks import example
from tests.history.searching import files_with, secret
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.long(part="hosts")]

ANALYST = """
import json, sys
from etcray import Cluster
from etcray.support.clean_output import ray_messages_on_stderr
with ray_messages_on_stderr(), Cluster.connect("jobs") as cluster, cluster.client(60) as kv:
    for line in sys.stdin:
        print(json.dumps(eval(line), default=str), flush=True)
"""
CONTENT = "kv.sql('SELECT (SELECT count(*) FROM history), (SELECT count(*) FROM gaps)').fetchall()"


@pytest.fixture
def hosts(monkeypatch):
    monkeypatch.setitem(FAST_HEALTH_CHECKS, "RAY_health_check_failure_threshold", "10")
    machine = Hosts(4)
    yield machine
    for pattern in ("host*/data/jobs/*supervisor*", "host*/data/jobs/history*/events.log"):
        for log in machine.directory.glob(pattern):
            print(log.read_text())
    machine.end()


def start(hosts, shared):
    ray = hosts.start_ray(1, 2, 3, 4)
    where = ("--address", ray, "--name", "jobs", "--data-dir", str(hosts.directory / "data"))
    backups = ("--backup-dir", str(shared), "--backup-every", "10s")
    placed = ("--members-on", ",".join(map(Hosts.address, (2, 3, 4))), "--replace-after", "5")
    unshared = hosts.start(1, "etcray", "up", *where, *placed, "--backup-dir", str(hosts.directory / "b"))
    assert "is not shared" in "".join(unshared.communicate(timeout=120))
    hosts.run(1, "etcray", "up", *where, *backups, *placed, "--auto-tls", "--detach")
    unshared = hosts.start(1, "etcray", "config", "set", "--name=jobs", f"backup-dir={hosts.directory}/b")
    assert "is not shared" in "".join(unshared.communicate(timeout=120))


def test_sql_and_backups_outlive_the_machine_of_the_history(hosts, tmp_path):
    start(hosts, tmp_path)
    programs = [
        hosts.start(1, "python", *how) for how in (("-c", ANALYST), ("-m", Observer.__module__, "tell"))
    ]
    hosts.running += programs
    analyst, observer = programs[0], Observer(programs[1])

    def ask(expression):
        print(expression, file=analyst.stdin, flush=True)
        line = analyst.stdout.readline()
        assert line, analyst.communicate()[1]
        return json.loads(line)

    def usable():
        told = observer.status()
        return {
            one["name"]: one["node"]
            for one in (told["history"], *told["history_standbys"])
            if one["is_usable"]
        }

    def backed_up():
        return overview_of(str(tmp_path))

    def is_written_by(number):
        beat = backed_up().heartbeat
        return beat is not None and beat.host == hosts.run(number, "hostname").strip()

    def copies_with_the_secret():
        directories = sorted(hosts.directory.glob("host*/data/jobs/history*"))
        return [directory.name for directory in directories if files_with(secret("old"), directory)]

    # 1. Two copies, of which the first makes the backups.
    wait_for(lambda: "history" in usable(), "the first copy")
    wait_for(lambda: len(usable()) == 2, "two copies")
    second, third = (3, 4) if usable().get("history-2") == Hosts.address(3) else (4, 3)
    ask(f"kv.put('/s/a', {secret('old')!r}).revision")
    ask("kv.compact(kv.put('/s/a', 'new').revision)")
    wait_for(
        lambda: is_written_by(2) and len(copies_with_the_secret()) == 2,
        "a backup, and the rows in both copies",
    )
    wait_for(lambda: [one.hostname for one in backed_up().nodes] == ["host2", "host3", "host4"], "the nodes")

    # 2. Its machine is lost without a word.
    hosts.unplug(2)
    lost_at = time.monotonic()
    assert ask(CONTENT) == [[2, 0]]
    print(f"SQL answered after {time.monotonic() - lost_at:.1f} s")
    last = backed_up().newest.number
    wait_for(lambda: is_written_by(second) and backed_up().newest.number > last, "the standby's backup")
    print(f"a backup was made after {time.monotonic() - lost_at:.1f} s")
    hosts.kill(2)
    wait_for(lambda: observer.status()["lost_histories"], "Ray to declare the node dead")
    wait_for(lambda: usable().get("history-3") == Hosts.address(third), "a new copy")
    print(f"a new copy was complete after {time.monotonic() - lost_at:.1f} s")
    events = hosts.disk(third) / "data/jobs/history-3/events.log"
    wait_for(lambda: "copied source=history-2" in events.read_text(), "the transfer in the log")
    shown = hosts.run(1, "sh", "-c", f"PATH={PROGRAMS}:$PATH; {example('sql.md', 'status --name')}")
    print(shown)
    assert "history on 10.99.0.2 was replaced" in shown

    # 3. An erasure reaches the copies that run, and the lost one when it returns under another address.
    told = hosts.run(1, "etcray", "history", "erase", "/s/a", "--name", "jobs")
    assert "jobs/history on 10.99.0.2, until that copy has repeated the erasure" in told
    assert copies_with_the_secret() == ["history"]
    hosts.restart(2)
    hosts.start_ray(2)
    wait_for(lambda: not copies_with_the_secret(), "the erasure in the copy that returned")
    assert ask(CONTENT) == [[2, 0]]

    # 4. A rolling restart, during which the copies may move; then the surplus copies are removed.
    restarted = hosts.run(1, "etcray", "restart", "--name", "jobs")
    assert "restarting history" in restarted
    print(restarted)
    hosts.run(1, "sh", "-c", f"PATH={PROGRAMS}:$PATH; {example('sql.md', 'config set')}")
    wait_for(lambda: len(list(hosts.directory.glob("host*/data/jobs/history*"))) == 1, "one copy")
    assert ask(CONTENT) == [[2, 0]]
    assert ask(f"cluster.backup({str(hosts.directory / 'manual')!r}).revision") == 3
