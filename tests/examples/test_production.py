"""production.md on three hosts. They have no systemd, so the test runs the units' commands."""

import configparser
import itertools
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from etcray_bench import failures
from tests.examples.blocks import example
from tests.examples.machine import Machine

CONFIG = "lib/etcray/config"
AS_HEAD, AS_WORKER = "--head --include-dashboard=false", "--address=10.0.0.1:6379"
UNITS = {
    "ray": example("production.md", "ray start").replace("/opt/etcray", sys.prefix),
    "etcray": example("production.md", "Type=notify").replace("/opt/etcray", sys.prefix),
}
HEALTH_CHECK = example("production.md", "--require healthy")
USERS = example("production.md", "auth enable")
ENVIRONMENT = USERS.splitlines()[0]


@contextmanager
def three_hosts(directory, share):
    with ExitStack() as stack:
        hosts = [
            stack.enter_context(Machine(directory / str(n), f"10.0.0.{n}", f"host{n}")) for n in (1, 2, 3)
        ]
        for one, other in itertools.combinations(hosts, 2):
            one.connect(other)
        for host in hosts:
            host.run(f"mkdir /var/backups/etcray && mount --bind {share} /var/backups/etcray")
        yield hosts


def start(host, unit, until):
    parsed = configparser.ConfigParser()
    parsed.read_string(unit)
    service = parsed["Service"]
    return host.start(f"cd /\n. {service['EnvironmentFile']}\n{service['ExecStart']}", until=until)


def start_services(hosts, config):
    """Returns the terminal of `etcray up`."""
    for host in hosts:
        shutil.copytree(config, host.var / CONFIG, dirs_exist_ok=True)
    start(hosts[0], UNITS["ray"], "Ray runtime started")
    for ray in [start(host, UNITS["ray"].replace(AS_HEAD, AS_WORKER), "") for host in hosts[1:]]:
        ray.wait_for("Ray runtime started")
    return start(hosts[0], UNITS["etcray"], "is ready")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not on PATH")
def test_systemd_accepts_the_units(tmp_path):
    for name, unit in UNITS.items():
        (tmp_path / f"{name}.service").write_text(unit)
    command = ["systemd-analyze", "verify", "--man=no", *tmp_path.iterdir()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "ray.service" in line]) == (0, [])


@pytest.mark.cluster
@pytest.mark.timeout(1200)
@pytest.mark.skipif(os.geteuid() != 0, reason="links between machines need root")
def test_three_hosts_serve_without_the_head_and_restore_after_the_loss_of_all_disks(tmp_path):
    share, config = tmp_path / "share", tmp_path / "config"
    share.mkdir()
    with three_hosts(tmp_path / "old", share) as hosts:
        head = hosts[0]
        head.run(example("production.md", "openssl rand"))
        shutil.move(head.var / CONFIG, config)
        (config / "ca.key").unlink()
        (config / "env").write_text(example("production.md", "RAY_USE_TLS"))
        (config / "etcray.yaml").write_text(settings := example("production.md", "auto-restore:"))
        printed = start_services(hosts, config).output
        assert "created a new cluster" in printed
        assert "this Ray cluster" not in printed, "Ray has no token or no TLS"
        (config / "etcray.yaml").write_text(f"{settings}must-exist: true\n")

        head.run("cd")
        head.run(USERS, answers=["root's", "root's", "app's", "app's", "app's"])
        head.retry(HEALTH_CHECK)
        assert "transport direct" in head.run("etcray status")
        assert [len(list(host.var.glob("lib/etcray/data/default/member*"))) for host in hosts] == [1, 1, 1]
        assert "user name is empty" in head.run("! etcray get /app/greeting")
        assert "permission denied" in head.run('! etcray put /other 1 --user "app:app\'s"')

        failures.expect("died")
        head.close()
        other = hosts[1]
        other.run(ENVIRONMENT)
        other.retry('etcray put /app/greeting again --user "app:app\'s"')
        printed = other.run("etcray status --require healthy || echo exit $?")
        assert "SupervisorDown" in printed
        assert printed.endswith("exit 4\n")
        other.retry("etcray backup --check /var/backups/etcray | grep 'revisions 1 to [3-9]'")

    with three_hosts(tmp_path / "new", share) as hosts:
        service = start_services(hosts, config)
        assert "auto-restore: restored the newest backup" in service.output
        other = hosts[1]
        other.run(ENVIRONMENT)
        other.retry(HEALTH_CHECK)
        assert other.run('etcray get /app/greeting --user "app:app\'s"') == "/app/greeting\nagain\n"
        assert "user name is empty" in other.run("! etcray get /app/greeting")

        head = hosts[0]
        head.run(ENVIRONMENT)
        head.run("sleep 1; before=$(date '+%F %T.%3N'); sleep 1")
        head.run('etcray del /app/ --prefix --user "app:app\'s"')
        service.interrupt()
        checked = head.run("etcray backup --check /var/backups/etcray").replace(",", "")
        head.run(f"last={max(map(int, re.findall(r'revisions? [0-9]+ to ([0-9]+)', checked)))}")
        assert "warning: the original cluster" not in head.run(example("production.md", "--take-over"))
        assert "auto-restore: using the data" in start(head, UNITS["etcray"], "is ready").output
        other.retry(HEALTH_CHECK)
        assert other.run('etcray get /app/greeting --user "app:app\'s"') == "/app/greeting\nagain\n"
