"""A real cluster with --auto-tls."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from etcray import Client, Cluster
from etcray.client import UnavailableError
from etcray.config.client_tls import ClientTlsOptions
from etcray.runtime import run_file
from etcray.runtime.authority import found
from etcray.runtime.ray_directory import OPEN_DIRECTORY
from tests.etcd_tools import distributions, run_etcdctl


@pytest.mark.cluster
def test_a_cluster_generates_a_certificate_that_its_own_clients_trust(tmp_path: Path) -> None:
    options = ClientTlsOptions(auto_tls=True)
    (tmp_path / "closed").mkdir(mode=0o755)  # by somebody who did not think of others
    with Cluster.launch(
        nodes=1, name="closed", data_dir=str(tmp_path), listen="127.0.0.1:0", client_tls=options
    ) as cluster:
        (endpoint,) = cluster.endpoints
        assert endpoint.startswith("https://127.0.0.1:")
        with cluster.client() as kv:
            kv.put("a", "1")
            assert [member.client_urls for member in kv.members()] == [(endpoint,)]
        assert cluster.sql("SELECT value_text FROM history").fetchall() == [("1",)]

        folder = tmp_path / "closed" / ".tls"
        private = [run_file.run_directory() / "closed.json", *(tmp_path / "closed").rglob("*")]
        ray = Path(cluster._session.directory)
        assert stat.S_IMODE(ray.stat().st_mode) == 0o700
        for path in [*private, *(path for path in ray.iterdir() if path.name != OPEN_DIRECTORY)]:
            assert not stat.S_IMODE(path.stat().st_mode) & 0o077, path
        authority = str(folder / "cert.pem")
        with Client(endpoint, ca=authority) as kv:
            assert kv.get("a") is not None
        with (
            Client(endpoint, server_cert=found("another").cert) as kv,
            pytest.raises(UnavailableError, match="certificate cannot be verified"),
        ):
            kv.get("a")
        for release in distributions():
            if release.etcdctl is not None:
                done = run_etcdctl(release.etcdctl, endpoint, f"--cacert={authority}", "get", "a")
                assert done.stdout == b"a\n1\n", done.stderr
