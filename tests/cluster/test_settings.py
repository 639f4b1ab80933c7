"""Options reach the actors of a real cluster, at its start and while it runs."""

from __future__ import annotations

import base64
import itertools
import json
import os
import urllib.error
import urllib.request

import pytest
from typer.testing import CliRunner

from etcray import Client, Cluster
from etcray.cli.main import app
from etcray.client import EtcrayError
from etcray.config.gateways import free_ports
from etcray.errors import OptionsError
from etcray.runtime import state_file
from tests.waiting import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("own_ray")]
MIB = 1 << 20


def open_url(url, body=None):
    data = None if body is None else json.dumps(body).encode()
    return urllib.request.urlopen(url, data, timeout=60)


def put_in_one_txn(endpoint, count):
    puts = [{"request_put": {"key": base64.b64encode(b"k%d" % n).decode()}} for n in range(count)]
    with open_url(f"http://{endpoint}/v3/kv/txn", {"success": puts}) as response:
        return json.load(response)["succeeded"]


def refuses(client, key):
    try:
        client.put(key, "x" * 2_000)
    except EtcrayError as error:
        return "space exceeded" in str(error)
    return False


def is_compacted(client):
    try:
        client.get("other", revision=1)
    except EtcrayError as error:
        return "compacted" in str(error)
    return False


def check_start_options(cluster, second, metrics):
    assert put_in_one_txn(second, 300)
    with pytest.raises(urllib.error.HTTPError, match="400"):
        put_in_one_txn(second, 301)
    with Client(second, timeout=120) as client:
        client.put("large", b"x" * (3 * MIB - 100))
        assert len(client.get("large").value) == 3 * MIB - 100
        with pytest.raises(EtcrayError, match="too large"):
            client.put("large", b"x" * 3 * MIB)
    size = cluster.sql("SELECT octet_length(value) FROM kv WHERE key_text = 'large'").fetchall()
    assert size == [(3 * MIB - 100,)]
    for path in ("/readyz", "/livez", "/health", "/metrics"):
        open_url(metrics + path).close()
    for path, body in (("/", None), ("/v3/kv/range", {"key": "YQ=="}), ("/sql", {"query": "SELECT 1"})):
        with pytest.raises(urllib.error.HTTPError, match="404"):
            open_url(metrics + path, body)
    watch = {"create_request": {"key": "YQ==", "progress_notify": True}}
    with open_url(f"http://{second}/v3/watch", watch) as events:
        assert json.loads(events.readline())["result"]["created"]
        assert json.loads(events.readline())["result"].keys() == {"header"}


def check_changes(cluster, client, backups):
    done = CliRunner().invoke(app, ["config", "set", "quota-prefix=/small/=1k", f"--name={cluster.name}"])
    assert done.stdout == "--quota-prefix is now /small/=1K; it was not set\n"
    numbers = itertools.count()  # a quota refuses only growth, and the first put may come before it
    wait_for(lambda: refuses(client, f"/small/{next(numbers)}"), "the prefix quota")

    for number in range(10):
        client.put(f"filler{number}", os.urandom(2 * MIB))
    cluster.configure(quota_backend_bytes="16M")
    wait_for(lambda: refuses(client, "other"), "the alarm")
    cluster.configure(quota_backend_bytes="1G", auto_compaction_retention="1s")
    wait_for(lambda: not refuses(client, "other"), "the end of the alarm")
    client.put("other", "accepted")
    wait_for(lambda: is_compacted(client), "a compaction")

    cluster.configure(backup_dir=backups, history_retention_revisions=1_000)
    wait_for(lambda: cluster.status().history.backup_revision, "a backup")
    assert cluster.status().history.retention_revisions == 1_000
    assert cluster.configure(history_retention_revisions=1_000) == []
    with pytest.raises(OptionsError, match="max_txn_ops cannot be changed at run time"):
        cluster.configure(max_txn_ops=5)


def test_options_take_effect_and_change_without_a_restart(tmp_path):
    first, second, metrics = (f"127.0.0.1:{port}" for port in free_ports(3, "127.0.0.1"))
    with Cluster.launch(
        name="configured",
        data_dir=tmp_path / "data",
        listen=f"{first},{second}",
        listen_metrics_urls=f"http://{metrics}",
        max_txn_ops=300,
        max_request_bytes="3M",
        watch_progress_notify_interval="200ms",
    ) as cluster:
        check_start_options(cluster, second, f"http://{metrics}")
        processes = [actor.process_id for actor in cluster.status().actors]
        with cluster.client(timeout=60) as client:
            check_changes(cluster, client, tmp_path / "backups")
        assert [actor.process_id for actor in cluster.status().actors] == processes
    stored = state_file.load(tmp_path / "data" / "configured", "configured")
    assert (stored.upkeep.quota_bytes, stored.history.retention_revisions) == (1 << 30, 1_000)
