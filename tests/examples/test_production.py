"""production.md on three hosts. They have no systemd, so the test runs the units' commands."""

import configparser
import json
import os
import shutil
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec
import pytest

from etcray.protocol.conditions import Condition, is_healthy
from etcray_bench import failures
from tests.examples.blocks import example
from tests.examples.machine import SECONDS_MAX, Machine
from tests.health.first_lines import first_lines
from tests.waiting import wait_for

CONFIG = "lib/etcray/config"
AS_HEAD, AS_WORKER = "--head --include-dashboard=false", "--address=10.0.0.1:6379"
UNITS = {
    "ray": example("production.md", "ray start").replace("/opt/etcray", sys.prefix),
    "etcray": example("production.md", "Type=notify").replace("/opt/etcray", sys.prefix),
}
CREATE_SECRETS = example("production.md", "openssl rand")
ENV_FILE = example("production.md", "RAY_USE_TLS")
SETTINGS = example("production.md", "auto-restore:")
HEALTH_CHECK = example("production.md", "--require healthy")
USERS = example("production.md", "auth enable")
ENVIRONMENT = USERS.splitlines()[0]
IN_REPOSITORY = f"env PYTHONPATH=${{PYTHONPATH:+$PYTHONPATH:}}{Path(__file__).parents[2]} python -m"
RAY_STARTED = "Ray runtime started"
POLL_SECONDS = 0.5
CUT_SECONDS = 70
"""Longer than Ray's default health check can take, and than `--replace-after`."""


def around(host):
    """The senders and receivers of the packets that a cut of this host drops."""
    return [pair for other in {1, 2, 3} - {host} for pair in ((host, other), (other, host))]


def service_of(unit):
    parsed = configparser.ConfigParser()
    parsed.read_string(UNITS[unit])
    return parsed["Service"]


class Site(ExitStack):
    """`site[n]` is the host 10.0.0.n. Sites in one `directory` share the configuration and the backups.

    With `is_lean`, Ray starts without the processes that etcray does not use."""

    def __init__(self, directory, name, *, is_lean=False):
        super().__init__()
        self.config, self._share, self._disks = directory / "config", directory / "share", directory / name
        self._share.mkdir(exist_ok=True)
        self.is_lean = is_lean
        self.scheme = "https"
        self._hosts = {}

    def __getitem__(self, number):
        return self._hosts[number]

    def boot(self, *numbers):
        """A host that ran before keeps its disk, without the temporary files."""
        for number in numbers:
            disk = self._disks / str(number)
            shutil.rmtree(disk / "var/tmp", ignore_errors=True)
            host = self.enter_context(Machine(disk, f"10.0.0.{number}", f"host{number}"))
            (host.var / "boot_id").write_text(f"{uuid.uuid4()}\n")
            host.run(
                "mount --bind /var/boot_id /proc/sys/kernel/random/boot_id\n"
                f"mkdir -p /var/backups/etcray && mount --bind {self._share} /var/backups/etcray"
            )
            for other in self._hosts.values():
                host.connect(other)
            self._hosts[number] = host

    def cut_power(self, number):
        failures.expect("died")
        self._hosts.pop(number).cut_power()

    @contextmanager
    def dropping(self, pairs):
        """Lose the packets from the first host of each pair to the second. The sender gets no error."""
        if shutil.which("nft") is None:
            pytest.skip("nft is not on PATH")
        chain = "add table ip cut; add chain ip cut input { type filter hook input priority 0; }"
        receivers = sorted({receiver for _, receiver in pairs})
        for receiver in receivers:
            senders = ", ".join(f"10.0.0.{sender}" for sender, to in pairs if to == receiver)
            self[receiver].run(f"nft '{chain}; add rule ip cut input ip saddr {{ {senders} }} drop'")
        yield
        for receiver in receivers:
            self[receiver].run("nft 'add table ip cut; delete table ip cut'")

    def create_configuration(self):
        self[1].run(CREATE_SECRETS + "\ncd")
        shutil.move(self[1].var / CONFIG, self.config)
        (self.config / "ca.key").unlink()
        (self.config / "env").write_text(ENV_FILE)
        (self.config / "etcray.yaml").write_text(SETTINGS)

    def copy_configuration(self):
        for host in self._hosts.values():
            shutil.copytree(self.config, host.var / CONFIG, dirs_exist_ok=True)
            host.run(ENVIRONMENT)

    def start(self, number, unit, until="", *, restarts=False):
        """Returns the service's terminal. With `restarts`, a command that fails is run again."""
        service = service_of(unit)
        command = service["ExecStart"].replace(AS_HEAD, AS_HEAD if number == 1 else AS_WORKER)
        if self.is_lean:
            command = command.replace(f"{sys.prefix}/bin/ray", f"{IN_REPOSITORY} tests.cluster.ray_command")
        if restarts:
            command = f"bash -c 'until {command}; do sleep {service['RestartSec']}; done'"
        script = f"cd /\n. {service['EnvironmentFile']}\necho $$ >/var/tmp/{unit}.pid\nexec {command}"
        return self[number].start(script, until=until)

    def stop(self, number, unit):
        """As `systemctl stop`."""
        signal = service_of(unit).get("KillSignal", "SIGTERM")
        self[number].run(
            f"main=$(cat /var/tmp/{unit}.pid); kill -s {signal} $main; tail --pid $main -s 0.1 -f /dev/null"
        )

    def start_services(self, launcher=1):
        """Returns the terminal of `etcray up`."""
        self.start(1, "ray", RAY_STARTED)
        for ray in [self.start(number, "ray") for number in (2, 3)]:
            ray.wait_for(RAY_STARTED)
        return self.start(launcher, "etcray", "is ready")

    def status(self):
        """The supervisor's status as a gateway has it, or None. This takes far less CPU than a
        command that joins Ray."""
        return self._get("cluster/status")["supervised"]

    def _get(self, path):
        return json.loads(
            self[2].retry(f"curl -fsS --cacert /var/{CONFIG}/ca.pem {self.scheme}://10.0.0.2:2379/{path}")
        )

    def wait_for_conditions(self):
        """Until they would pass the page's health check. This needs no login."""
        found = []

        def would_pass():
            time.sleep(POLL_SECONDS)
            found[:] = msgspec.convert(self._get("metrics/conditions/json"), list[Condition])
            return is_healthy(found) and not any(one.degrades for one in found)

        wait_for(would_pass, lambda: str(found), SECONDS_MAX)

    def check_health(self, number):
        self.wait_for_conditions()  # each attempt of the check takes seconds of CPU
        return self[number].retry(HEALTH_CHECK)

    def members(self):
        """By the number of their host."""
        return {int(one["node"][-1]): one for one in wait_for(self.status, "a supervisor")["members"]}

    def processes(self, hosts=(1, 2, 3)):
        """The process IDs of the members and the gateways on these hosts."""
        status = wait_for(self.status, "a supervisor")
        actors = (*status["members"], *status["gateways"])
        return {one["name"]: one["process_id"] for one in actors if int(one["node"][-1]) in hosts}

    def wait_until_healthy(self):
        """Also until each host has a serving gateway, and the history has both copies."""

        def is_complete():
            time.sleep(POLL_SECONDS)
            if not (status := self.status()) or not status["healthy"]:
                return False
            copies = [one["is_usable"] for one in (status["history"], *status["history_standbys"])]
            return copies == [True] * 2 and [one["phase"] for one in status["gateways"]] == ["serving"] * 3

        wait_for(
            is_complete,
            lambda: f"a healthy cluster: {self._get('cluster/status')['conditions']}",
            SECONDS_MAX,
        )


def check_advice_without_head(printed):
    lines = first_lines(printed)
    assert lines.state.startswith("still serves at https://10.0.0.2:2379"), printed
    assert "10.0.0.1" in lines.cause, printed
    assert lines.step.endswith("Leave the other machines running"), printed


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
    with Site(tmp_path, "old") as site:
        site.boot(1, 2, 3)
        site.create_configuration()
        site.copy_configuration()
        printed = site.start_services().output
        assert "created a new cluster" in printed
        assert "warning: this Ray cluster" not in printed, "Ray has no token or no TLS"
        assert "this Ray survives a network cut of about 7 days" in printed
        with (site.config / "etcray.yaml").open("a") as settings:
            settings.write("must-exist: true\n")
        site.copy_configuration()

        head, other = site[1], site[2]
        site.wait_until_healthy()
        before = site.processes()
        with site.dropping(around(1)):
            ends = time.monotonic() + CUT_SECONDS
            time.sleep(CUT_SECONDS / 2)
            check_advice_without_head(other.run("etcray status 2>/dev/null"))
            inside = first_lines(head.run("! etcray status 2>/dev/null"))
            assert inside.state == "does not serve here, because no quorum answers"
            assert "the others may still serve" in inside.step
            time.sleep(max(0.0, ends - time.monotonic()))
            other.retry("etcray del /absent --endpoints https://10.0.0.2:2379")
        head.retry("etcray del /absent --endpoints https://10.0.0.1:2379")
        site.wait_until_healthy()
        assert site.processes() == before

        head.run(USERS, answers=["root's", "root's", "app's", "app's", "app's"])
        assert "transport ray" in site.check_health(1)
        assert [len(list(site[n].var.glob("lib/etcray/data/default/member*"))) for n in (1, 2, 3)] == [1] * 3
        assert "user name is empty" in head.run("! etcray get /app/greeting")
        assert "permission denied" in head.run('! etcray put /other 1 --user "app:app\'s"')

        site.stop(1, "etcray")
        site.cut_power(1)
        other.retry('etcray put /app/greeting again --user "app:app\'s"')
        printed = other.run("etcray status --require healthy 2>/dev/null || echo exit $?")
        check_advice_without_head(printed)
        assert "SupervisorDown" in printed
        assert printed.endswith("exit 4\n")
        other.retry("etcray backup --check /var/backups/etcray | grep 'revisions 1 to [3-9]'")

        site.is_lean = True  # the page's own `ray start` has run above
        site.boot(1)
        site.start(1, "ray", RAY_STARTED)
        service = site.start(1, "etcray", "died at .*: supervisor .*: its Ray node has ended")
        assert "taking over" in service.output
        site.wait_for_conditions()

    with Site(tmp_path, "new", is_lean=True) as site:
        site.boot(1, 2, 3)
        site.copy_configuration()
        service = site.start_services()
        head, other = site[1], site[2]
        assert "auto-restore: restored the newest backup" in service.output
        site.check_health(2)
        assert other.run('etcray get /app/greeting --user "app:app\'s"') == "/app/greeting\nagain\n"
        assert "user name is empty" in other.run("! etcray get /app/greeting")

        head.run("sleep 1; before=$(date '+%F %T.%3N'); sleep 1")
        head.run('etcray del /app/ --prefix --user "app:app\'s"')
        head.run("etcray down")
        service.wait()
        assert "warning: the original cluster" not in head.run(example("production.md", "--take-over"))
        assert "auto-restore: using the data" in site.start(1, "etcray", "is ready").output
        site.check_health(2)
        assert other.run('etcray get /app/greeting --user "app:app\'s"') == "/app/greeting\nagain\n"
