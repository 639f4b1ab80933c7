"""A reader follows the examples of the manual and the README, in one directory.

Each test continues where the one above it ended. Pages that ask for an empty directory, other hosts or
sample data are tested in other files."""

import json
import re
import sys
from importlib.util import find_spec

import pytest

from etcray_bench import failures
from etcray_storage.protocol import versions
from tests.addons.postgres.serving import program
from tests.etcd_tools import require_etcdctl
from tests.examples.blocks import example, examples
from tests.examples.machine import ADDRESS, Machine
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

FETCH_STATUS = (
    'from urllib.request import *; print(urlopen("http://127.0.0.1:2379/cluster/status").read().decode())'
)


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    """After the quick start's `etcray up`. The tests' own environment stands for the installation."""
    require_etcdctl()
    with Machine(tmp_path_factory.mktemp("reader")) as machine:
        (machine.home / ".venv").symlink_to(sys.prefix)
        machine.run("ETCRAY_AUDIT=1G")
        machine.start(example("quick-start.md", "etcray up"), until="endpoint 127.0.0.1:2379")
        yield machine


def status(machine, options=""):
    if options:
        return json.loads(machine.run(f"etcray status --json {options} 2>/dev/null"))
    return wait_for(lambda: json.loads(machine.run(f"python -IS -c '{FETCH_STATUS}'"))["supervised"])


def names(machine):
    return sorted(member["name"] for member in status(machine)["members"])


def rows(machine, query):
    (machine.home / "query.sql").write_text(query)
    return machine.run('etcray sql "$(cat query.sql)" --format csv')


def test_quick_start(machine):
    assert machine.python(example("quick-start.md", "Cluster.connect")) == "{'name': 'small'}\n"
    printed = machine.run(example("quick-start.md", "etcray put"))
    assert printed.startswith("OK\ngreeting\nhello\nonly one of these runs at a time\n")
    assert "count_star()" in printed
    assert machine.run(example("quick-start.md", "etcdctl")) == "greeting\nhello\n"
    printed = machine.run(example("quick-start.md", "etcray status"))
    assert re.search(r"(?s)is ready.* leads term=.*http://127.0.0.1:2379/", printed)


def test_the_task_of_the_readme(machine):
    assert machine.python(example("/README.md", "Worker")) == "3\n"


def test_python_client(machine):
    assert machine.python(example("python-client.md", "kv.scan")) == "3 services\n"
    printed = machine.python(example("python-client.md", "kv.lock"))
    assert re.fullmatch(r"token \d+\n/reports/today running\n", printed)
    assert machine.python(example("python-client.md", "kv.cached")) == "on\n['/flags/search']\n100\n"
    assert "/jobs/18/owner" in machine.python(example("python-client.md", "kv.election"))
    assert machine.run("etcdctl get /jobs/18/owner; etcdctl get /workers/3") == "/jobs/18/owner\nworker-3\n"


def test_resumable_jobs(machine):
    machine.python("".join(examples("map.md", "python")))
    jobs = rows(machine, example("map.md", "AS job"))
    assert "\ninverses,2,1," in jobs
    assert "\nvectors,3,0," in jobs


ITEMS_IN_EVERY_STATE = """
with kv.queue("thumbnails", max_attempts=1) as queue:
    queue.put_many(range(9))
    queue.put(9, delay=60)
    held = queue.get_many(3)
    held[0].nack("not an image")
    rows = [(state, items, error) for _, state, items, _, error in kv.sql({query!r}).fetchall()]
assert rows == [("active", 2, None), ("dead", 1, "not an image"), ("ready", 6, None), ("scheduled", 1, None)]
"""


def test_shared_state(machine):
    program = "".join(examples("ray-programs.md", "python"))
    machine.python(program * 2)  # a second run finds the data of the first


def test_queues(machine):
    check = ITEMS_IN_EVERY_STATE.format(query=example("reference/queues.md", "AS queue"))
    program = example("tasks.md", "def worker") + example("tasks.md", "def resize")
    program += example("tasks.md", "def crawl")
    machine.python(program + program + check)  # a second run finds the data of the first
    assert re.search(r"(?s)thumbnails.*not an image", machine.run(example("tasks.md", "queue retry")))
    assert "not an image" not in machine.run("etcray queue stats thumbnails")


ITEMS_WITH_EVERY_OUTCOME = """
with kv.queue("reports", max_attempts=2, retry_delay=0) as queue:
    packed = queue.put_many(range(5))
    first, second, third = queue.get_many(3)
    first.ack()
    second.nack("once", 0)
    queue.get().nack("twice")
    rows = kv.sql({query!r}).fetchall()
attempts = [(id, attempt, outcome, error) for id, attempt, _, _, outcome, error in rows]
assert ("today", 1, "done", None) in attempts, rows
assert attempts[-4:] == [
    (packed[0], 1, "done", None), (packed[1], 1, "failed", "once"), (packed[2], 1, "running", None),
    (packed[1], 2, "failed", "twice")
], rows
"""


def test_background_tasks(machine):
    program = example("tasks.md", "def count_words") + example("tasks.md", "def render")
    query = example("reference/queues.md", "FROM attempts")
    machine.python(program + ITEMS_WITH_EVERY_OUTCOME.format(query=query))
    printed = machine.run(example("tasks.md", "etcray queue show"))
    assert re.search(r"(?s)state +done.*result +2\n.*not cancelled", printed)
    opening = example("tasks.md", "def count_words").partition("def ")[0]
    machine.python(opening + example("tasks.md", "exist_ok=False") + example("tasks.md", "nightly.put_new"))


def test_http_api(machine):
    assert '"value":"aGVsbG8="' in machine.run(example("http-api.md", "/v3/kv/put"))
    assert "hello" in machine.run(example("http-api.md", "/sql"))
    assert '"L2pvYnMvMTgv"' in machine.run(example("reference/http.md", "/tree"))  # /jobs/18/
    watch = machine.start("etcdctl watch /jobs/ --prefix --rev 2", until="worker-3")
    assert '["/jobs/",1]' in machine.run(example("reference/http.md", "/watchers"))
    watch.kill()
    assert len(json.loads(machine.run(example("http-api.md", "/cluster\n")))["members"]) == 3
    assert "member2 is removed" in machine.run(example("http-api.md", "/cluster/changes"))


def test_sql(machine):
    printed = machine.run(example("sql.md", "etcray history restore"))
    assert re.search(r"(?s)count_star\(\).*lost.*running", printed)
    assert list((machine.home / "export").rglob("*.parquet"))
    assert machine.run("etcdctl get /jobs/17/state --print-value-only") == "running\n"
    assert "greeting\n(1 row" in machine.python(example("sql.md", "kv_as_of(?)"))
    assert re.search(r"(?s)avg\(commands\).*\d", machine.run(example("sql.md", "raft_log('member2')")))
    assert re.search(r"/jobs/17/state .* member\d", machine.run(example("sql.md", "raft_commands")))
    assert "reason" in machine.run(example("monitoring.md", "FROM raft_events"))


def test_undo(machine):
    assert "Restored 2 keys" in machine.run(example("undo.md", "--yes"))
    assert machine.python(example("undo.md", "plan_restore")) == "[(b'/shop/replicas', b'5')] True\n"
    assert machine.run("etcdctl get /shop/ --prefix") == "/shop/replicas\n5\n"


def test_psql_psycopg_and_duckdb(machine):
    program("psql")
    assert re.search(r"\d \| greeting \| hello", machine.run(example("sql-tools.md", "--listen-sql")))
    assert machine.python(example("sql-tools.md", "import psycopg")) == "[('greeting', b'hello')]\n"

    printed = machine.run(example("sql-tools.md", "etcray history export"))
    assert re.search(r"/settings/model .*small", printed)
    assert re.search(r"│ +\d{3,} │", machine.run(example("sql-tools.md", "export_directory")))
    assert machine.python(example("sql-tools.md", "kv.duckdb()")) == "[('web', 3)]\n"
    assert machine.python(example("sql-tools.md", "import duckdb")) == "[('greeting',)]\n"

    machine.run("etcray put token canary-1; etcray put token new; etcray history export ./copied")
    values = "SELECT value_text FROM history WHERE key_text = 'token'"
    readers = (f'psql -h 127.0.0.1 -c "{values}"', f'duckdb ./copied/_history.duckdb -c "{values}"')
    assert all("canary-1" in machine.run(reader) for reader in readers)
    machine.run("etcray history erase token; etcray history export ./copied")
    for printed in map(machine.run, readers):
        assert "new" in printed
        assert "canary-1" not in printed


def test_the_cluster_of_the_readme_on_an_existing_ray(machine):
    machine.run("etcray down")  # in place of Ctrl-C, so the data of a private Ray is opened again
    machine.run(example("/README.md", "ray start --head"))
    assert ADDRESS in machine.run(example("/README.md", "--address auto") + "etcray status")
    for member in status(machine)["members"]:  # any of them may lead by the time the program asks
        failures.expect("died", process=member["process_id"])
    printed = machine.python(example("/README.md", "ray.kill"))
    (killed,) = re.findall(r"killed the leader, (\w+)\n", printed)
    assert "\n50 tasks finished\n" in printed
    assert re.search(r"(?s)mod_revision.*running.*done", machine.run(example("/README.md", "etcray sql")))
    wait_for(lambda: (now := status(machine))["healthy"] and any(m["restarts"] for m in now["members"]))
    machine.retry("etcray status --require healing | grep 'restarted once'")
    restarts = {one["name"]: one["restarts"] for one in status(machine)["members"] if one["restarts"]}
    assert restarts == {killed: 1}


def test_on_a_ray_cluster(machine):
    """On the Ray of the README. `test_loss_of_the_ray_cluster` starts this page's own."""
    machine.run("ETCRAY_NODES=1")
    assert "is ready" in machine.run(example("ray-cluster.md", "etcray status --name jobs"))
    assert re.search(r"\[\d+, \d+, \d+\]", machine.python(example("ray-cluster.md", "def work")))
    machine.run(example("ray-cluster.md", "--transport-ports 2380"))
    assert status(machine, "--name jobs")["transport"] == "direct"
    assert "2380-2389" in machine.run("etcray config show --name jobs")


@pytest.mark.skipif(find_spec("aiohttp_cors") is None, reason="needs pip install 'ray[default]'")
def test_a_submitted_job_finds_the_data_of_the_one_before(machine):
    (machine.home / "job").mkdir()
    for run in (1, 2):
        (machine.home / "job/count.py").write_text(example("ray-cluster.md", '"counts"') + f"# {run}\n")
        assert f"run {run}\n" in machine.run(example("ray-cluster.md", "ray job submit"))
    assert (machine.home / "jobs-data/counts/member1").is_dir()


def test_back_to_the_cluster_of_the_quick_start(machine):
    """On `direct`, so that the examples cover both transports."""
    machine.run("unset ETCRAY_NODES; ETCRAY_TRANSPORT=direct")
    machine.run(example("ray-cluster.md", "# the quick start's cluster"))
    assert status(machine)["transport"] == "direct"
    assert machine.run("etcray get greeting") == "greeting\nhello\n"


def test_configuration(machine):
    machine.run(example("configuration.md", "etcray config set"))
    assert re.search(r"auto-compaction-retention\W+1h", machine.run("etcray config show"))
    machine.retry("ls backups/backup-*.json")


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


def test_dry_run(machine):
    printed = machine.run(example("reference/starting.md", "--dry-run"))
    assert re.search(r"decision: create\n.*--quota-backend-bytes=8G", printed, re.S)
    machine.run("test ! -e trial")


def test_event_log(machine):
    logs = machine.start(example("monitoring.md", "etcray logs -f"), until=r"(?ms)^\{.*^\d\S+ member\d leads")
    lines = logs.interrupt().splitlines()
    assert lines[0].split()[1] == "member2"
    assert all(json.loads(line) for line in lines if line.startswith("{"))


def test_maintenance(machine):
    machine.run("etcray config set quota-backend-bytes=16M")
    machine.run("for n in {1..30}; do openssl rand 1000000 | etcdctl put /big/$n || break; done")
    machine.retry("etcdctl alarm list | grep NOSPACE")
    assert "/big/" in machine.run(example("maintenance.md", "etcray compact"))
    machine.retry("etcdctl put greeting hello")

    machine.run(example("maintenance.md", "quota-backend-bytes=8G"))
    machine.run(example("maintenance.md", "quota-prefix="))
    shown = machine.run("etcray config show")
    for setting in ("quota-backend-bytes 8G", "quota-prefix /jobs/=500M"):
        assert re.search(setting.replace(" ", r"\W+"), shown)


def test_membership(machine):
    machine.run(example("membership.md", "etcray resize"))
    assert names(machine) == ["member1", "member3", "member5", "member6", "member7"]
    assert re.search(r"replace-after\W.*5m", machine.run(example("membership.md", "--replace-after")))


def test_cluster_version(machine):
    upgrade = example("upgrades.md", "cluster-version=")
    assert f"cluster version {versions.NEWEST}" in machine.run(f"{upgrade}etcray status")


def test_loss_of_quorum(machine):
    failures.expect("died", matching=r"who=member[135]\b")  # a member exits when its directory is gone
    machine.run("mkdir lost && mv etcray-data/default/member[135] lost")
    machine.run(example("failures.md", "etcray recover"))
    assert len(names(machine)) == 3
    assert machine.run("etcray get greeting") == "greeting\nhello\n"


def test_loss_of_the_ray_cluster(machine):
    machine.close()
    with Machine(machine.var.parent) as rebooted:
        rebooted.run(example("ray-cluster.md", "ray start --head").strip() + " --include-dashboard=false")
        rebooted.run(example("failures.md", "--data-dir"))
        values = rebooted.run(f"etcdctl --endpoints {ADDRESS}:2379 get '' --prefix --print-value-only")
        assert values.split() == ["done", "done", "done", "hello"]
