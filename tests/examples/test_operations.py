"""Pages whose examples need a cluster of their own, in an empty directory."""

import json
import re

import pytest

from tests.etcd_tools import require_etcd, require_etcdctl
from tests.examples.blocks import example
from tests.examples.machine import Machine
from tests.gateway.tls.authority import Authority, joined
from tests.manual.markdown import DOCS

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]


@pytest.mark.long(part="scenarios")
def test_the_resumable_job_goes_on_after_a_power_loss(tmp_path):
    job = (DOCS / "examples/resumable_job.py").read_text()
    with Machine(tmp_path) as machine:
        (machine.home / "job.py").write_text(job)
        machine.start("python job.py", until="")
        endpoint = "$(etcray status --name squares | grep -o '127.0.0.1:[0-9]*' | tail -1)"
        machine.retry(
            f"etcray get /etcray/maps/squares/results/ --prefix --endpoints {endpoint} | grep results"
        )
    with Machine(tmp_path) as machine:
        assert machine.python(job).endswith(f"{sum(n * n for n in range(2_000))}\n")


@pytest.mark.long(part="scenarios")
def test_every_kind_of_restore(machine, one_member):
    require_etcdctl()
    assert "cluster default: revisions 1 to 2" in machine.run(example("backup.md", "backup --check"))
    assert "greeting\nhello\n" in machine.run(example("backup.md", "--drill"))
    assert machine.run("find etcray-data/.drills -name 'member*' -o -name history") == ""
    assert "greeting\nhello\n" in machine.run(example("backup.md", "--name restored"))
    assert "greeting\nhello\n" in machine.run(example("backup.md", '--at "'))
    assert machine.run("etcray get greeting") == ""
    machine.run("etcray put greeting again")
    assert "greeting\nagain\n" in machine.run(example("backup.md", "snapshot save"))
    printed = machine.run(example("backup.md", "--bump-revision"))
    assert '"revision":1000000004' in printed


def test_one_start_command(machine, one_member):
    assert "greeting\nhello\n" in machine.run(example("backup.md", "--auto-restore"))


def start_old_etcd(machine):
    require_etcdctl()
    urls = "http://10.0.0.2:2379,http://10.0.0.3:2379"
    for name, address in (("old1", "10.0.0.2"), ("old2", "10.0.0.3")):
        machine.run(f"ip address add {address}/32 dev lo")
        machine.add_hosts(name, address=address)
    machine.start(f"{require_etcd()} --listen-client-urls {urls} --advertise-client-urls {urls}", until="")
    machine.retry("etcdctl --endpoints old1:2379 put before snapshot")


def test_migration(machine, one_member):
    start_old_etcd(machine)
    machine.run(example("migration.md", "--from-snapshot"))
    machine.run("etcdctl --endpoints old2:2379 put after snapshot")
    migrate = example("migration.md", "etcray migrate")
    printed = machine.start(migrate, until="clients can be moved now").interrupt()
    assert "2 keys and 0 leases are equal" in printed
    assert machine.run("etcdctl get '' --prefix").split() == ["after", "snapshot", "before", "snapshot"]

    last = json.loads(machine.run(f"{migrate.strip()} --once --json 2>/dev/null").splitlines()[-1])
    assert last["clients_can_move"]
    assert list(last) == list(json.loads(example("migration.md", '"clients_can_move"')))


@pytest.mark.long(part="options")
def test_following(machine, one_member):
    start_old_etcd(machine)
    machine.run(example("migration.md", "--follow"))
    shown = machine.run("etcray status --name copy")
    assert re.search(r"revisions behind, (copying|following)", shown)
    machine.retry("etcray status --name copy | grep '0 revisions behind, following'")
    assert machine.run("etcdctl --endpoints 127.0.0.1:2479 get before").split() == ["before", "snapshot"]
    assert "read-only copy" in machine.run("etcray put a b --endpoints 127.0.0.1:2479 2>&1 || true")
    (hint,) = (line for line in shown.splitlines() if "etcdctl" in line)
    assert machine.run(hint).split() == ["before"]

    machine.run("etcray down --name copy")
    printed = machine.run("etcray up --detach --name copy --follow old1:1 2>&1")
    assert "warning: not following old1:1: " in printed
    print(printed)

    machine.run("etcray backup ./of-copy --name copy && etcray down --name copy")
    machine.run("etcdctl --endpoints old1:2379 put later 1")
    restore = "etcray up --detach --nodes 1 --listen 127.0.0.1:2479 --from-backup ./of-copy"
    machine.run(f"{restore} --name again --follow old1:2379")
    machine.retry("etcdctl --endpoints 127.0.0.1:2479 get later | grep later")
    listed = [
        json.loads(machine.run(f"etcdctl --endpoints {endpoint} get --prefix '' -w json"))["kvs"]
        for endpoint in ("old1:2379", "127.0.0.1:2479")
    ]
    assert listed[0] == listed[1]
    machine.run(f"etcray down --name again && {restore} --name writable")
    machine.run("etcray put a b --endpoints 127.0.0.1:2479")
    keys = machine.run("etcdctl --endpoints 127.0.0.1:2479 get --prefix '' --keys-only").split()
    assert {"a", "before", "later"} & set(keys) == {"a", "before"}


def check_that_a_lost_root_password_is_reset(machine):
    machine.run(example("failures.md", "reset.key"), answers=["secret"] * 2)
    assert machine.run("etcray get greeting --user root:secret") == "greeting\nhello\n"
    assert "authentication failed" in machine.run("! etcray get greeting --user root:lost")
    assert "invalid auth token" in machine.run('! etcray get greeting --auth-jwt-token "$token"')


@pytest.mark.long(part="options")
def test_security(machine):
    authority = Authority(machine.home)
    authority.issue("server", "DNS:db.example")
    ann = authority.issue("ann")
    joined(machine.home / "me.pem", ann.cert)
    joined(machine.home / "me.key", ann.key)
    machine.add_hosts("db.example")
    machine.run("etcray up --detach --nodes 1 --no-history && etcray put /jobs/17/state running")
    value = "/jobs/17/state\nrunning\n"

    machine.run("etcray put greeting hello")
    machine.run(example("security.md", "auth enable"), answers=["lost"] * 3)
    check_that_a_lost_root_password_is_reset(machine)
    assert machine.run(example("security.md", "role add"), answers=["secret"] * 7).endswith(value)
    machine.run(example("security.md", "jwt.key"))
    login = """curl -s 127.0.0.1:2379/v3/auth/authenticate -d '{"name": "ann", "password": "secret"}'"""
    assert json.loads(machine.run(login))["token"].startswith("eyJ")

    assert machine.run(example("security.md", "--auto-tls"), answers=["secret"]).endswith(value)
    assert machine.run(example("security.md", "--listen 0.0.0.0"), answers=["secret"]).endswith(value)
    assert machine.run(example("security.md", "--client-cert-auth")).endswith(value)
    machine.run("! curl -s --cacert ca.pem https://db.example:2379/health")
