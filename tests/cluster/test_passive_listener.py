"""With client TLS, the packets between two hosts hold no secret, although their Ray does not encrypt."""

import json
import shutil

import pytest

from tests.cluster.hosts import Hosts

pytestmark = pytest.mark.cluster

VALUE = "a-value-that-only-its-owner-knows"
CAPTURE = """
import os, socket, sys, threading
threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0))).start()  # a kill reaches only nsenter
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
packets.setsockopt(socket.SOL_SOCKET, 33, 1 << 26)  # SO_RCVBUFFORCE
with open(sys.argv[1], "wb", 0) as kept:
    print("capturing", flush=True)
    while True:
        kept.write(packets.recv(1 << 17))
"""
CLIENT = f"""
import sys
from etcray import Client
with Client(sys.argv[1], timeout=60, insecure_skip_tls_verify=True) as kv:
    kv.put("key", {VALUE!r})
    assert {VALUE!r} in str(kv.sql("SELECT value_text FROM history").fetchall())
"""


@pytest.fixture
def hosts():
    machine = Hosts(2)
    yield machine
    for log in machine.directory.glob("host*/data/jobs/**/*.log"):
        print(log.read_text())
    machine.end()


@pytest.mark.long(part="options")
@pytest.mark.timeout(600)
def test_no_value_token_or_private_key_crosses_the_network_in_the_clear(hosts, tmp_path):
    ray = hosts.start_ray(1, 2)
    capture = hosts.start(2, "python", "-c", CAPTURE, str(hosts.directory / "packets"))
    hosts.running.append(capture)
    assert capture.stdout.readline() == "capturing\n"
    where = ("--address", ray, "--name", "jobs")
    up = ("etcray", "up", *where, "--data-dir", str(hosts.directory / "data"), "--detach")

    def query_through_both_gateways():
        """The client waits for the history."""
        for number in (1, 2):
            hosts.run(2, "python", "-c", CLIENT, f"https://{Hosts.address(number)}:2379")

    def stop():
        """Returns the cluster's secrets."""
        record = hosts.disk(1) / "run/jobs.json"
        assert record.exists()
        hosts.run(1, "etcray", "down", *where)
        assert not record.exists(), "the launcher still runs, so the next start would be refused"
        stored = json.loads(file.read_text())["cluster"]
        return [stored["token"], *(stored["authority"] or {"key": ""})["key"].splitlines()[1:2]]

    file = hosts.disk(1) / "data/jobs/cluster.json"
    backups = ("--backup-dir", str(tmp_path), "--backup-continuous")
    new = (*up, "--nodes", "1", "--members-on", Hosts.address(2), "--auto-tls", *backups, "--auto-restore")
    hosts.run(1, *(word for word in new if word != "--auto-tls"))
    (token,) = stop()
    file.write_text(file.read_text().replace('"withholds_secrets": true', '"withholds_secrets": false'))
    hosts.run(1, *new)
    query_through_both_gateways()
    secrets = stop()
    assert token in secrets, "the start without TLS had another token"
    file.unlink()  # as on a new head: the launch has to get the secrets from the other host
    hosts.run(1, *up)
    assert stop() == secrets
    for number in (1, 2):  # the other host restores a backup, with secrets that are on no disk yet
        shutil.rmtree(hosts.disk(number) / "data")
    hosts.run(1, *new)
    get = ("get", "key", f"--endpoints=https://{Hosts.address(2)}:2379", "--insecure-skip-tls-verify")
    assert hosts.run(1, "etcray", *get).split() == ["key", VALUE]
    assert not list(hosts.disk(1).glob("data/*/member*"))
    query_through_both_gateways()
    secrets += stop()

    packets = (hosts.disk(2) / "packets").read_bytes()
    assert b"member1" in packets, "Ray's traffic was not captured"
    for secret in (VALUE, *secrets):
        assert packets.count(secret.encode()) == 0, secret
