"""Four outages on the hosts of production.md. In each, the test reads the first lines of `etcray status`,
follows their advice, and finds the store serving with all its writes.

`pytest -s` prints each status, and how long it took."""

import os
import re
import shutil
import time

import pytest

from tests.examples.machine import SECONDS_MAX
from tests.examples.test_production import RAY_STARTED, USERS, Site
from tests.health.first_lines import first_lines, follow
from tests.manual.markdown import DOCS
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="outages"),
    pytest.mark.timeout(1200),
    pytest.mark.skipif(os.geteuid() != 0, reason="links between machines need root"),
]

DELAY_SECONDS_MAX = 4.0
"""What an outage may add to the time of `status`. The rest of its 5 s is work, which load prolongs."""
AS_APP = '--user "app:app\'s"'
NEW_CLUSTER = re.compile(r"no cluster (\S+ )?(runs|is running)|`etcray up[^`]*` starts|[Ss]tart one")
SILENCE = """
ip link add void type veth peer name void-end
ip link set void arp off up
ip link set void-end up
ip route add 10.0.0.0/24 dev void
"""
"""Packets to a host that is off vanish. Without this route, the sender would get an error at once."""


def number_of(address):
    return int(address.rpartition(".")[2])


class Outage(Site):
    """A site, and the `Operator` of `tests.health.first_lines`."""

    head_name = "10.0.0.1"

    def __init__(self, directory):
        super().__init__(directory, "hosts", is_lean=True)
        self.lost = set()
        self.member_on = {}
        self._keys = []
        self._usual_seconds = 0.0

    def boot(self, *numbers):
        super().boot(*numbers)
        for number in numbers:
            self[number].run(SILENCE)

    def lose(self, number):
        disk = self[number].var.parent
        self.cut_power(number)
        shutil.rmtree(disk)
        self.lost.add(f"10.0.0.{number}")

    def put(self, number, name):
        self[number].retry(f"etcray put /app/{name} written {AS_APP}")
        self._keys.append(f"/app/{name}")

    def check_writes(self):
        self.wait_for_conditions()
        found = self[2].run(f"etcray get /app/ --prefix --keys-only {AS_APP}").split()
        assert found == sorted(["/app/greeting", *self._keys])
        printed, self._usual_seconds = self.timed_status(2)
        assert first_lines(printed).serves

    def timed_status(self, number):
        began = time.monotonic()
        printed = self[number].run("etcray status 2>/dev/null || echo exit $?")
        seconds = time.monotonic() - began
        print(f"\n{seconds:.1f} s on host {number}:\n{printed}")
        return printed, seconds

    def diagnosis(self, number, state, cause, code):
        """Waits until the cluster has noticed the outage. Returns the status."""
        seen = [""]

        def is_noticed():
            seen[:] = self.timed_status(number)
            return first_lines(seen[0])[:2] == (state, cause)

        wait_for(is_noticed, lambda: seen[0], SECONDS_MAX / 2)
        printed, seconds = seen
        assert seconds < self._usual_seconds + DELAY_SECONDS_MAX
        assert (re.findall(r"(?m)^exit (\d+)$", printed) or ["0"]) == [str(code)]
        assert not NEW_CLUSTER.search(printed)
        return printed

    def status_on(self, _host):
        """No host is only cut off here."""
        return ""

    def bring_back(self, hosts):
        numbers = sorted({number_of(one) for one in hosts if one not in self.lost} - self._hosts.keys())
        self._join(numbers)
        if 1 in numbers:
            self.start(1, "etcray", "is ready")

    def _join(self, numbers):
        self.boot(*numbers)
        self.copy_configuration()
        for ray in [self.start(number, "ray") for number in numbers]:
            ray.wait_for(RAY_STARTED)

    def recover(self):
        """The manual's steps, for a head that has survived."""
        section = (DOCS / "failures.md").read_text().partition("**If a minority of the disks survives**")[2]
        steps = "\n".join(re.findall(r"(?m)^\d\. .*", section.partition("\n#")[0]))
        down, recover, resize = re.findall(r"`(etcray [^`]+)`", steps)
        self[1].run(down)
        assert "WRITES MAY BE LOST" in self[1].run(recover)
        self[1].run(f"{recover} --yes")
        self._join(sorted(map(number_of, self.lost)))
        self.lost.clear()
        self.stop(1, "ray")
        self.start(1, "ray", RAY_STARTED)
        self.start(1, "etcray", "is ready")
        self[1].run(resize)


def roles_in(printed):
    """By the number of the member's host."""
    rows = re.findall(r"(?m)^member\d+ +\w+ +(\w+) .* 10\.0\.0\.(\d) ", printed)
    return {int(number): role for role, number in rows}


def one_host_is_off(site):
    site.cut_power(3)
    printed = site.diagnosis(2, "is ready", "host 10.0.0.3 does not answer (HostDown)", 0)
    assert (first_lines(printed).others, roles_in(printed)[3]) == ((), "unknown")
    assert "firewall" not in printed
    site.put(2, "without-one")
    return printed


def without_quorum(site):
    cause = "host 10.0.0.2 does not answer; host 10.0.0.3 does not answer (HostDown)"
    printed = site.diagnosis(1, "does not serve here, because no quorum answers", cause, 3)
    assert first_lines(printed).others == ()
    assert "leader" not in roles_in(printed).values()
    assert not re.search("keep their data|no backups are scheduled|log in", printed)
    return printed


def two_hosts_are_off(site):
    """The leader is on one of them."""
    site[1].retry(f"etcray move-leader {site.member_on[2]}")
    site.cut_power(2)
    site.cut_power(3)
    return without_quorum(site)


def the_head_is_off(site):
    site.cut_power(1)
    members = ", ".join(sorted(site.member_on[number] for number in (2, 3)))
    state = f"still serves at https://10.0.0.2:2379,https://10.0.0.3:2379 with {members}"
    printed = site.diagnosis(2, state, "host 10.0.0.1 does not answer (HostDown)", 0)
    assert set(first_lines(printed).others) <= {"Unknown"}, "until the standby makes the backups"
    assert not re.search("[Rr]estart Ray|ray stop", printed)
    logs = site[2].run("etcray logs")
    assert site.member_on[2] in logs
    assert not NEW_CLUSTER.search(logs)
    site.put(2, "without-the-head")
    return printed


def two_disks_are_lost(site):
    site.lose(2)
    site.lose(3)
    printed = without_quorum(site)
    refused = site[1].run(f"! etcray put /app/refused never {AS_APP}")
    print(refused)
    assert first_lines(refused.partition("\n")[2])[:3] == first_lines(printed)[:3]
    assert "etcray up" not in refused
    return printed


def test_the_advice_ends_each_outage(tmp_path):
    with Outage(tmp_path) as site:
        site.boot(1, 2, 3)
        site.create_configuration()
        site.copy_configuration()
        site.start_services()
        site.member_on = {number: one["name"] for number, one in site.members().items()}
        site[1].run(USERS, answers=["root's", "root's", "app's", "app's", "app's"])
        site.check_writes()
        for outage in (one_host_is_off, two_hosts_are_off, the_head_is_off, two_disks_are_lost):
            site.put(1, outage.__name__)
            follow(first_lines(outage(site)), site)
            site.check_writes()
