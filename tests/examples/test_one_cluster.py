"""The quick start, and the examples of other pages that need no more than its cluster."""

import json
import os
import re
import sys
from pathlib import Path

import pytest

from etcray_storage import versions
from tests.etcd_tools import require_etcdctl
from tests.examples.blocks import example
from tests.examples.machine import Machine

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    """After the quick start's `etcray up`. The tests' own environment stands for the installation."""
    require_etcdctl()
    with Machine(tmp_path_factory.mktemp("one")) as machine:
        (machine.home / ".venv").symlink_to(sys.prefix)
        machine.run("ETCRAY_AUDIT=1G")
        up = machine.start(example("quick-start.md", "etcray up"), until="endpoint 127.0.0.1:2379")
        for state in ("queued", "running", "lost", "running", "done"):
            machine.run(f"etcdctl put /jobs/17/state {state} && etcdctl put /jobs/17/owner ann-{state}")
        machine.run("etcray sql 'SELECT 1'")  # waits for the history, which starts last
        yield machine
        assert up.interrupt().endswith("stopped\n")
        assert (machine.home / "etcray-data/default/member1").is_dir()


def test_quick_start(machine):
    printed = machine.run(example("quick-start.md", "etcray put"))
    assert printed.startswith("OK\ngreeting\nhello\nonly one of these runs at a time\n")
    assert "count_star()" in printed
    assert machine.run(example("quick-start.md", "etcdctl")) == "greeting\nhello\n"
    printed = machine.run(example("quick-start.md", "etcray status"))
    assert re.search(r"(?s)is ready.* leads term=.*http://127.0.0.1:2379/", printed)


def test_readme_commands(machine):
    printed = machine.run(example("/README.md", "etcdctl get"))
    assert re.match(r"(?s)OK\ngreeting\nhello\n.*mod_revision.*greeting\W+hello", printed)


def test_http_api(machine):
    assert '"value":"aGVsbG8="' in machine.run(example("http-api.md", "/v3/kv/put"))
    assert "hello" in machine.run(example("http-api.md", "/sql"))
    assert '"L2pvYnMvMTcv"' in machine.run(example("http-api.md", "/tree"))  # /jobs/17/
    watch = machine.start("etcdctl watch /jobs/ --prefix --rev 2", until="done")
    assert '["/jobs/",1]' in machine.run(example("http-api.md", "/watchers"))
    watch.kill()
    assert len(json.loads(machine.run(example("http-api.md", "/cluster\n")))["members"]) == 3
    assert "member2 is removed" in machine.run(example("http-api.md", "/cluster/changes"))


def test_sql_commands(machine):
    printed = machine.run(example("sql.md", "etcray history restore"))
    assert re.search(r"(?s)count_star\(\).*done.*queued", printed)
    assert list((machine.home / "export").rglob("*.parquet"))
    assert machine.run("etcdctl get /jobs/17/state --print-value-only") == "running\n"
    assert re.search(r"(?s)avg\(commands\).*\d", machine.run(example("sql.md", "raft_log('member2')")))


def test_python_client(machine):
    stored = len(
        [path for path in Path("/etc").rglob("*.conf") if path.is_file() and os.access(path, os.R_OK)]
    )
    assert machine.python(example("python-client.md", 'Path("/etc")')) == f"{stored} files\n"
    printed = machine.python(example("python-client.md", "kv.lock"))
    assert re.fullmatch(r"token \d+\n/reports/today running\n", printed)
    assert machine.python(example("python-client.md", "kv.cached")) == "on\n['/flags/search']\n100\n"
    assert "/jobs/18/owner" in machine.python(example("python-client.md", "kv.election"))
    assert machine.run("etcdctl get /jobs/18/owner; etcdctl get /workers/3") == "/jobs/18/owner\nworker-3\n"


DEAD_LETTER = """
from etcray import Client
with Client("127.0.0.1:2379") as kv, kv.queue("thumbnails", max_attempts=1) as queue:
    queue.put("a.png")
    queue.get().nack("not an image")
"""


def test_queue_commands(machine):
    machine.python(DEAD_LETTER)
    assert re.search(r"(?s)thumbnails.*not an image", machine.run(example("ray-programs.md", "queue retry")))
    assert "not an image" not in machine.run("etcray queue stats thumbnails")


def test_event_log(machine):
    logs = machine.start(example("monitoring.md", "etcray logs -f"), until=r"(?ms)^\{.*^\d\S+ member\d leads")
    lines = logs.interrupt().splitlines()
    assert lines[0].split()[1] == "member2"
    assert all(json.loads(line) for line in lines if line.startswith("{"))


def test_settings_and_quotas(machine):
    machine.run("etcray config set quota-backend-bytes=16M")
    machine.run("for n in {1..30}; do openssl rand 1000000 | etcdctl put /big/$n || break; done")
    machine.retry("etcdctl alarm list | grep NOSPACE")
    assert "/big/" in machine.run(example("maintenance.md", "etcdctl compact"))
    machine.retry("etcdctl put greeting hello")

    machine.run(example("maintenance.md", "quota-backend-bytes=8G"))
    machine.run(example("maintenance.md", "quota-prefix="))
    machine.run(example("configuration.md", "etcray config set"))
    shown = machine.run("etcray config show")
    for setting in ("quota-backend-bytes 8G", "quota-prefix /jobs/=500M", "auto-compaction-retention 1h"):
        assert re.search(setting.replace(" ", r"\W+"), shown)
    machine.retry("ls backups/backup-*.json")
    upgrade = example("upgrades.md", "cluster-version=")
    assert f"cluster version {versions.NEWEST}" in machine.run(f"{upgrade}etcray status")


def test_authentication_users_and_roles(machine):
    try:
        printed = machine.run(example("security.md", "auth enable"), answers=["root's"] * 3)
        assert "Authentication Enabled" in printed
        answers = ["root's", "root's", "ann's", "ann's", "root's", "root's", "ann's"]
        assert "/jobs/17/state\n" in machine.run(example("security.md", "role add"), answers=answers)
        assert "permission denied" in machine.run('! etcdctl get greeting --user "ann:ann\'s"')
        (machine.home / "refused.sql").write_text(example("sql.md", "FROM requests WHERE is_refused"))
        machine.retry('etcray sql "$(cat refused.sql)" --user "root:root\'s" | grep "ann.*greeting"')
    finally:
        machine.run('etcdctl auth disable --user "root:root\'s"')


@pytest.mark.long(part="experiments")
def test_load_generator(machine):
    machine.run("etcray config set quota-backend-bytes=2G")
    printed = machine.run(example("experiments.md", "etcray bench"))
    assert len(re.findall(r"p99", printed)) >= 2
