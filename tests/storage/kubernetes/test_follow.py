"""`etcray up --follow` behind the etcd of a real kube-apiserver, through compactions and restarts."""

from __future__ import annotations

import json
import random
import shutil
import signal
import time
import urllib.request

import pytest

from etcray import Client, Cluster
from etcray.client import SqlError
from etcray_bench.etcd import EtcdCluster, find_etcd
from tests.addons.migration.test_follow import STATE, state_of
from tests.storage.kubernetes.api_server import api_server
from tests.storage.kubernetes.scenario import OBJECTS
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="clients"),
    pytest.mark.skipif(
        not (shutil.which("kube-apiserver") and shutil.which("kubectl")),
        reason="kube-apiserver and kubectl are not on PATH",
    ),
    pytest.mark.filterwarnings("ignore:.*(history lacks|may lack|Kubernetes Secrets)"),
]

SAMPLES_PER_PHASE = 25


def change(kubectl, phase):
    """Forty writes, of which ten delete."""
    maps = [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"m{n}"}, "data": {"phase": phase}}
        for n in range(30)
    ]
    kubectl("apply", "-f", "-", given=json.dumps({"apiVersion": "v1", "kind": "List", "items": maps}))
    kubectl("delete", "configmap", "--wait=false", *(f"m{n}" for n in range(10)))


def catch_up(cluster, source):
    revision, deadline = source.range("a").revision, time.monotonic() + 120
    while True:
        follow = cluster.status().history.follow
        if follow and follow.state == "following" and follow.revision >= revision:
            return revision
        assert time.monotonic() < deadline, follow
        time.sleep(0.2)


def test_kv_at_equals_the_source(tmp_path):
    choose, states = random.Random(1), {}
    options = {"name": "copy", "data_dir": str(tmp_path / "data"), "listen": "127.0.0.1:0"}

    def sample(first):
        last = source.range("a").revision
        for revision in choose.sample(range(first, last + 1), SAMPLES_PER_PHASE):
            states[revision] = state_of(source, revision)
        return last

    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=find_etcd("3.7")) as etcd,
        Client(etcd.endpoints, timeout=60) as source,
        api_server(tmp_path / "kubernetes", etcd.endpoints[0]) as kubectl,
    ):
        kubectl("apply", "-f", str(OBJECTS))
        source.compact(100)
        last = sample(100)
        with Cluster.launch(nodes=1, follow=etcd.endpoints[0], **options) as cluster:
            change(kubectl, "live")
            last = sample(last + 1)
            source.compact(catch_up(cluster, source))
            etcd.signal(0, signal.SIGKILL)
            etcd.restart(0)
            etcd.await_leader()
            wait_for(lambda: not kubectl.attempt("get", "--raw=/readyz").returncode, "the API server", 180)
            change(kubectl, "after a restart of etcd")
            sample(last + 1)
            stopped = catch_up(cluster, source)
        change(kubectl, "missed")
        compacted = source.range("a").revision
        source.compact(compacted)
        change(kubectl, "caught up")
        kubectl("-n", "shop", "scale", "deployment/web", "--replicas=9")
        sample(compacted)
        with Cluster.launch(**options) as cluster, Client(list(cluster.endpoints), timeout=60) as copy:
            catch_up(cluster, source)
            assert len(states) == 100
            for revision, state in states.items():
                assert copy.sql(STATE, [revision], show_secrets=True).fetchall() == state, revision
            initial, (first, final) = copy.sql("FROM gaps").fetchall()
            assert (initial, final) == ((2, 99), compacted - 1)
            assert first > stopped
            with pytest.raises(SqlError, match="is not kept"):
                copy.sql(STATE, [final])
            scaled = """SELECT object->>'$.spec.replicas', field_manager FROM kubernetes_history
                WHERE kind = 'Deployment' AND name = 'web' ORDER BY mod_revision DESC LIMIT 1"""
            assert copy.sql(scaled).fetchall() == [("9", "kubectl")]
            address = cluster.endpoints[0].removeprefix("http://")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://{address}/metrics/history", timeout=30) as page:
                assert "etcray_follow_lag_seconds" in page.read().decode()
