"""The metrics of queues, and the alerts on them."""

from __future__ import annotations

import asyncio
import json
import random
import urllib.request

import pytest

from etcray import Worker
from etcray.client import Client
from etcray.gateway.metrics import of_queues
from etcray.testing import LocalServer
from tests.gateway.metrics.reading import read_page
from tests.gateway.metrics.served_cluster import SHORT_TIMING, ServedCluster
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

STATES = ("ready", "delayed", "active", "dead")


@pytest.fixture
def server():
    with LocalServer() as server:
        yield server


def scrape(server, path="/metrics/queues", **headers):
    request = urllib.request.Request(f"http://{server.endpoint}{path}", headers=headers)
    with urllib.request.urlopen(request, timeout=10) as response:
        return read_page(response.read().decode())


def names_in(page):
    return [dict(labels)["queue"] for _, labels in page["etcray_queue_consumers"].samples]


@pytest.mark.parametrize("seed", seeds(1, long=10))
def test_the_metrics_agree_with_stats(server, seed):
    rng, client, held = random.Random(seed), server.client(), []
    queues = [client.queue(name, max_attempts=1) for name in ("a", "a/%2F")]
    for _ in range(30):
        queue = rng.choice(queues)
        queue.put_many(range(rng.randrange(1, 9)), rng.choice((0, 0, 1e-6, 3600)))
        queue.put(1, priority=rng.randrange(10))
        held += queue.get_many(rng.randrange(1, 5), timeout=0)
        if rng.random() < 0.5:
            held.pop().nack("no")
        before, page, after = queue.stats(), scrape(server), queue.stats()
        for state in STATES:
            assert page["etcray_queue_items"].value(queue=queue.name, state=state) == getattr(after, state)
        assert page["etcray_queue_consumers"].value(queue=queue.name) == after.consumers == 1
        oldest = page["etcray_queue_oldest_ready_seconds"].value(queue=queue.name)
        assert oldest >= (before.oldest_ready_seconds or 0)
        assert (oldest == 0) == (after.ready == 0)


def test_an_idle_consumer_counts(server):
    with Worker(server.client().queue("idle"), print):
        wait_for(lambda: scrape(server)["etcray_queue_consumers"].values(queue="idle") == [1] or None, "it")


def test_queues_and_listed_keys_are_bounded(server, monkeypatch):
    monkeypatch.setattr(of_queues, "QUEUES_MAX", 3)
    monkeypatch.setattr(of_queues, "KEYS_LISTED_MAX", 2)
    client = server.client()
    client.put(b"/etcray/queues/\x01stray", "")
    client.queue("a").put_many(range(500))
    client.queue('b"\n').put(1)
    page = scrape(server)
    assert page["etcray_queue_items"].values(state="ready") == [500, 1]
    assert page["etcray_queue_items_estimated"].values() == [1, 0]
    assert page["etcray_queues_truncated"].value() == 0
    client.queue("c").put(1)
    page = scrape(server)
    assert (len(names_in(page)), page["etcray_queues_truncated"].value()) == (2, 1)


def test_queues_share_reads_unless_they_have_priorities_or_many_keys(server, monkeypatch):
    monkeypatch.setattr(of_queues, "QUEUES_PER_READ", 3)
    monkeypatch.setattr(of_queues, "KEYS_LISTED_MAX", 6)
    queues = [server.client().queue(name) for name in "abcde"]
    for count, queue in enumerate(queues, 2):
        queue.put_many(range(count))
    for _ in range(2):
        queues[1].put_many(range(10))
    before = queues[3].stats()
    queues[3].put(1, priority=5)
    reads, counts = [], of_queues.QueueReader._counts

    def counted(reader, together):
        reads.append("".join(name for name, _ in together))
        return counts(reader, together)

    monkeypatch.setattr(of_queues.QueueReader, "_counts", counted)
    page = scrape(server)
    assert reads == ["abc", "b", "de", "d"]
    assert page["etcray_queue_items"].values(state="ready") == [2, 23, 4, 6, 6]
    assert page["etcray_queue_items_estimated"].values() == [0] * 5
    ages = page["etcray_queue_oldest_ready_seconds"].values()
    assert ages[3] > ages[4] > 0
    assert ages[3] >= before.oldest_ready_seconds


def test_a_full_shared_read_has_each_queues_own_counts(server):
    """It has more ranges than a client's transaction may have."""
    sizes = range(1, of_queues.QUEUES_PER_READ + 2)
    client = server.client()
    for size in sizes:
        client.queue(f"{size:02}").put_many(range(size))
    assert scrape(server)["etcray_queue_items"].values(state="ready") == list(sizes)


def test_only_the_first_gateway_has_them_among_its_own_metrics(server):
    server.client().queue("a").put(1)
    assert names_in(scrape(server, "/metrics")) == ["a"]
    server._gateway.server.context.place = 1
    assert "etcray_queue_items" not in scrape(server, "/metrics")
    assert names_in(scrape(server)) == ["a"]


def test_a_name_is_shown_only_to_those_who_may_read_it(server):
    root = server.client()
    for name in ("#2", "secret"):
        root.queue(name).put(1)
    for name in ("root", "user"):
        root.auth.add_user(name, "p")
        root.auth.add_role(name)
        root.auth.grant_role(name, name)
    root.auth.grant_permission("user", "read", "/etcray/queues/#2/", prefix=True)
    root.auth.enable()
    assert names_in(scrape(server)) == names_in(scrape(server, Authorization="wrong")) == ["#1", "#2"]
    assert scrape(server)["etcray_queue_items"].values(state="ready") == [1, 1]
    login = urllib.request.Request(
        f"http://{server.endpoint}/v3/auth/authenticate", b'{"name": "user", "password": "p"}'
    )
    with urllib.request.urlopen(login, timeout=10) as response:
        token = json.load(response)["token"]
    assert names_in(scrape(server, Authorization=token)) == ["#2", "##2"]


def test_a_scrape_needs_no_quorum_and_does_not_wait_for_ever(tmp_path, monkeypatch):
    with ServedCluster(tmp_path / "cluster", timing=SHORT_TIMING) as cluster:
        cluster.leader()
        with Client(cluster.address) as client:
            client.put("/etcray/queues/a/dead/x", "")
        for follower in cluster.followers():
            cluster.stop(follower)
        status, text = cluster.get("/metrics/queues")
        assert (status, read_page(text)["etcray_queue_items"].value(state="dead")) == (200, 1)

        monkeypatch.setattr(of_queues, "READ_SECONDS_MAX", 0.01)
        monkeypatch.setattr(of_queues.QueueReader, "_counts", lambda *_: asyncio.Event().wait())
        assert cluster.get("/metrics/queues")[0] == 503
        status, text = cluster.get("/metrics")
        assert (status, "etcray_queue_items" in text) == (200, False)
