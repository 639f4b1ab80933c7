"""The consistency campaign under network cuts, on the hosts of production.md.

etcd runs on the same hosts, with its leader on the same one. The clients are on a fourth host, which always
reaches all others. `pytest -s` prints the pauses of both stores. To run other cuts than those of `CAMPAIGN`,
set a variable such as `CUTS=head:600,link:40`."""

import itertools
import json
import os
import re
import time
from typing import NamedTuple

import pytest

from tests.consistency.remote_clients import PORTS
from tests.etcd_tools import require_etcd, require_etcdctl
from tests.examples.machine import SECONDS_MAX
from tests.examples.test_production import IN_REPOSITORY, Site, around
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(1600),
    pytest.mark.skipif(os.geteuid() != 0, reason="links between machines need root"),
]

HOSTS, CLIENT = (1, 2, 3), 4
AFTER_SECONDS = 15
"""The quorum is watched until the cluster is healthy again, and at least for this long after a cut."""


class Cut(NamedTuple):
    leader: int
    away: int
    """The host outside the quorum."""
    dropped: list[tuple[int, int]]


KINDS = {
    "head": Cut(1, 1, around(1)),
    "leader": Cut(2, 2, around(2)),
    "follower": Cut(2, 3, around(3)),
    "link": Cut(2, 1, [(1, 2), (2, 1)]),
    "one-way": Cut(3, 3, [(1, 3), (2, 3)]),
    "reboot": Cut(2, 3, around(3)),
}
CAMPAIGN = {
    "ray": "reboot:40,leader:150,head:150,link:150,follower:40,one-way:40,head:5,leader:5,link:5",
    "direct": "head:40,reboot:150,follower:150,one-way:150,leader:40,link:40,reboot:5,follower:5,one-way:5",
}
"""Each kind has each length once, and meets both transports."""


def start_etcd(site, number):
    client, peer = (f"http://10.0.0.{number}:{PORTS['etcd'] + offset}" for offset in (0, 1))
    peers = ",".join(f"e{one}=http://10.0.0.{one}:{PORTS['etcd'] + 1}" for one in HOSTS)
    site[number].start(
        f"{require_etcd()} --name e{number} --data-dir /var/lib/etcd --log-level error "
        f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} "
        f"--initial-advertise-peer-urls {peer} --initial-cluster {peers}",
        until="",
    )


def etcdctl(site, store, hosts, command):
    endpoints = ",".join(f"10.0.0.{one}:{PORTS[store]}" for one in hosts)
    return site[CLIENT].retry(f"{require_etcdctl()} --endpoints {endpoints} {command} 2>/dev/null")


def move_leaders(site, number):
    (status,) = json.loads(etcdctl(site, "etcd", [number], "endpoint status -w json"))
    etcdctl(site, "etcd", HOSTS, f"move-leader {status['Status']['header']['member_id']:x}")
    if (member := site.members()[number])["role"] != "leader":
        site[1].retry(f"etcray move-leader {member['name']}")


def served(clients, store, host, since):
    found = re.findall(rf"^served {store} 10.0.0.{host} (.+)\n", clients.output, re.MULTILINE)
    return [at for at in map(float, found) if at > since]


def wait_until_all_serve(clients):
    def do_all_serve():
        time.sleep(1)
        return all(served(clients, store, host, since) for store in PORTS for host in HOSTS)

    since = time.monotonic()
    wait_for(do_all_serve, lambda: f"writes on all hosts: {clients.output[-1000:]}", SECONDS_MAX)


def run_cut(site, clients, kind, seconds):
    """Returns a line with each store's longest pause on a host of the quorum, and the time from the end of
    the cut until the other host serves."""
    cut = KINDS[kind]
    quorum = [host for host in HOSTS if host != cut.away]
    spared = quorum if kind == "reboot" else HOSTS
    move_leaders(site, cut.leader)
    wait_until_all_serve(clients)
    before, began = site.processes(spared), time.monotonic()
    with site.dropping(cut.dropped):
        if kind == "reboot":
            site.cut_power(cut.away)
            site.boot(cut.away)
            start_etcd(site, cut.away)
            site.start(cut.away, "ray", restarts=True)
        time.sleep(max(0.0, began + seconds - time.monotonic()))
        ended = time.monotonic()
    time.sleep(AFTER_SECONDS)
    wait_until_all_serve(clients)
    site.wait_until_healthy()
    line, now = f"{kind}, {seconds} s", time.monotonic()
    for store in PORTS:
        times = [[began, *served(clients, store, host, began), now] for host in quorum]
        pause, at = max((end - start, start) for one in times for start, end in itertools.pairwise(one))
        back = served(clients, store, cut.away, ended)[0] - ended
        line += f"; {store}: pause {pause:.1f} s at second {at - began:.0f}, back after {back:.1f} s"
        assert seconds < 40 or pause < seconds, f"the quorum did not serve during the cut: {line}"
    assert site.processes(spared) == before, line
    return f"{line}; healthy within {now - ended:.0f} s"


@pytest.mark.parametrize(
    "transport", [pytest.param(one, marks=pytest.mark.long(part=f"cuts-{one}")) for one in CAMPAIGN]
)
def test_cuts_end_no_process_and_keep_the_history_consistent(tmp_path, transport):
    with Site(tmp_path, "hosts", is_lean=True) as site:
        site.boot(*HOSTS, CLIENT)
        site.create_configuration()
        site.scheme, settings = "http", site.config / "etcray.yaml"  # the recorder does not speak TLS
        plain = re.sub(r"(cert|key)-file: .*\n", "", settings.read_text())
        plain += f"listen: 0.0.0.0:{PORTS['etcray']}\n"  # it has no user either, and its host is no Ray node
        settings.write_text(plain + f"transport: {transport}\n")
        (site.config / "env").write_text(re.sub(r"ETCRAY_.*\n", "", (site.config / "env").read_text()))
        site.copy_configuration()
        for number in HOSTS:
            start_etcd(site, number)
        site.start_services()
        site.wait_until_healthy()
        members = {one["id"] for one in site.members().values()}
        command = f"{IN_REPOSITORY} tests.consistency.remote_clients 10.0.0.1 10.0.0.2 10.0.0.3"
        clients = site[CLIENT].start(command, until="served etcray")
        for kind, seconds in re.findall(r"([\w-]+):(\d+)", os.environ.get("CUTS", CAMPAIGN[transport])):
            print(f"{transport}, {run_cut(site, clients, kind, int(seconds))}", flush=True)
        print(re.search("checked: .*", clients.interrupt())[0])
        assert {one["id"] for one in site.members().values()} == members
