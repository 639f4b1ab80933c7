"""`etcray up`, and the Rays that tests start, send nothing to another machine.

The machine's default route leads to a link of its own with nothing behind it, and a recorder lists the
destination of every packet on that link. Its name server is on that link too, so a lookup is a packet.
"""

import os
import re
import shlex
from contextlib import contextmanager

import pytest

from tests.examples.machine import ADDRESS, Machine

pytestmark = pytest.mark.cluster

ROUTER = "10.0.0.254"
DEAD_END = f"""
ip link add out type veth peer name end
for link in out end; do ip link set $link arp off up; done
ip route add default dev out src {ADDRESS}
echo 'nameserver {ROUTER}' >/var/resolv.conf
mount --bind /var/resolv.conf /etc/resolv.conf
rm ~/ray_bootstrap_config.yaml
"""
RECORDER = """
import socket
link = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
link.bind(("end", 0x0800))  # IPv4, for which alone there is a route
print("recording")
while packet := link.recv(100):
    print(f"{socket.inet_ntoa(packet[16:20])}:{int.from_bytes(packet[22:24])}")
"""
AS_A_USER = "env -u RAY_USAGE_STATS_ENABLED -u RAY_USAGE_STATS_REPORT_URL"
LOOKUPS_ARE_OVER = "grep -rq --include=dashboard.log 'Usage reporting is disabled' /var"


@contextmanager
def sending_nothing(directory):
    with Machine(directory) as machine:
        machine.run(DEAD_END)
        recorder = machine.start(f"python -c {shlex.quote(RECORDER)}", until="recording")
        yield machine
        machine.run(f"echo >/dev/udp/{ROUTER}/9")  # shows that the recorder works, and has caught up
        recorder.wait_for(f"{ROUTER}:9\n")
        assert set(recorder.output.split()) == {"recording", f"{ROUTER}:9"}


@pytest.mark.parametrize("option", ["", pytest.param("--dashboard", marks=pytest.mark.long(part="options"))])
def test_up_sends_nothing(tmp_path, option):
    with sending_nothing(tmp_path) as machine:
        up = machine.start(f"{AS_A_USER} etcray up --nodes 1 {option}", until="endpoint 127.0.0.1:2379")
        assert re.search(r"\bhello\b", machine.run("etcray put a hello; etcray sql 'FROM history' --json"))
        if option:
            machine.retry(LOOKUPS_ARE_OVER)
            assert "Ray Dashboard" in machine.run("curl -sf 127.0.0.1:8265")
        up.interrupt()


def test_a_stock_ray_sends_nothing_in_the_environment_of_the_tests(tmp_path):
    ours = [f"{name}={value}" for name, value in os.environ.items() if re.match("HOME$|RAY_USAGE", name)]
    with sending_nothing(tmp_path) as machine:
        machine.run("export RAY_AUTH_MODE=disabled")
        machine.run(f"{AS_A_USER} {shlex.join(ours)} ray start --head --include-dashboard=false --num-cpus=0")
        machine.retry(LOOKUPS_ARE_OVER)
        machine.run("ray status")
