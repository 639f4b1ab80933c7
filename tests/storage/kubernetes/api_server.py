"""A real kube-apiserver on loopback, without controllers or nodes, and kubectl for it."""

from __future__ import annotations

import json
import secrets
import subprocess
import time
from contextlib import contextmanager

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcray_bench.etcd import free_ports

START_SECONDS_MAX = 150


class Kubectl:
    def __init__(self, directory, port, token):
        cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": "apiserver.crt"}
        configuration = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (directory / "kubeconfig").write_text(json.dumps(configuration))
        self._command = ["kubectl", f"--kubeconfig={directory}/kubeconfig", f"--cache-dir={directory}/cache"]

    def attempt(self, *arguments, given=None):
        command = [*self._command, *arguments]
        return subprocess.run(command, input=given, capture_output=True, text=True, timeout=60, check=False)

    def __call__(self, *arguments, given=None):
        done = self.attempt(*arguments, given=given)
        assert done.returncode == 0, f"kubectl {arguments}: {done.stderr}"
        return done.stdout


@contextmanager
def api_server(directory, etcd_address):
    """Yields a `Kubectl`."""
    directory.mkdir()
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (directory / "accounts.key").write_bytes(key)
    token, (port,) = secrets.token_hex(), free_ports(1)
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    command = [
        "kube-apiserver",
        f"--etcd-servers=http://{etcd_address}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        f"--secure-port={port}",
        "--cert-dir=.",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
        "--service-cluster-ip-range=10.96.0.0/24",
    ]
    kubectl, log = Kubectl(directory, port, token), directory / "log"
    with log.open("wb") as output, subprocess.Popen(command, cwd=directory, stderr=output) as process:
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while kubectl.attempt("get", "--raw=/readyz").returncode:
                assert process.poll() is None, log.read_text()[-3000:]
                assert time.monotonic() < deadline, log.read_text()[-3000:]
                time.sleep(1)
            yield kubectl
        finally:
            process.kill()
