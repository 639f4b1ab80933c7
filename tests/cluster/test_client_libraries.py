"""Published client libraries work unchanged: on a plain store, and over TLS as a user with limited
permissions.

pip cannot install those for Go, Java and Node. Their tests run if the language is on the `PATH` and finds the
library; the reason of a skip says how to install it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from etcray import Client
from etcray.protocol.spec import ClientAuth, ClientTls
from etcray.testing import LocalServer
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority

pytestmark = pytest.mark.slow

NOT_INSTALLED = pytest.mark.long(part="clients")

HERE = Path(__file__).parent
SECONDS_MAX = 240
GO_MODULE: Final = "go.etcd.io/etcd/client/v3"
GO_VERSION: Final = "v3.7.4"


class Library(NamedTuple):
    tool: tuple[str, ...]
    """What runs its program."""
    program: str
    probe: tuple[str, ...] = ()
    """Fails where the library is missing."""
    advice: str = ""


LIBRARIES: Final = {
    "grpcio": Library((sys.executable,), "grpcio_users.py"),
    "etcd3gw": Library((sys.executable,), "etcd3gw_users.py"),
    "go": Library(
        ("go", "run"),
        "go_users.go",
        ("go", "list", "-deps", str(HERE / "go_users.go")),
        f"in any module: go get {GO_MODULE}@{GO_VERSION}",
    ),
    "jetcd": Library(
        ("java",),
        "JetcdUsers.java",
        ("javap", "io.etcd.jetcd.Client"),
        "have Maven copy io.etcd:jetcd-core and what it needs into a folder, and set CLASSPATH='FOLDER/*'",
    ),
    "etcd3": Library(
        ("node",),
        "etcd3_users.js",
        ("node", "-e", "require.resolve('etcd3')"),
        "npm install etcd3, and set NODE_PATH to its node_modules",
    ),
}


def test_aetcd_works(etcray_server: LocalServer) -> None:
    """Runs in its own process, because aetcd registers protobuf messages with the same names as etcray's."""
    host, _, port = etcray_server.endpoint.rpartition(":")
    done = subprocess.run(
        [sys.executable, str(HERE / "aetcd_client.py"), host, port],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["kv", "transaction", "watch", "lease", "lock"]


@NOT_INSTALLED
def test_etcd3_of_npm_works(etcray_server: LocalServer) -> None:
    node = shutil.which("node")
    if node is None:
        pytest.skip("node is not installed")
    found = subprocess.run([node, "-e", "require.resolve('etcd3')"], capture_output=True, check=False)
    if found.returncode != 0:
        pytest.skip("node cannot find the package etcd3: npm install etcd3, and set NODE_PATH")
    done = subprocess.run(
        [node, str(HERE / "etcd3_client.js"), etcray_server.endpoint],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["kv", "transaction", "watch", "lease", "lock", "election"]


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """Its address, and the file of the authority that vouches for it."""
    authority = Authority(tmp_path_factory.mktemp("authority"))
    server = authority.issue("server")
    tls = ClientTls(cert_file=server.cert, key_file=server.key)
    with ServingGateway(tls=tls, client_auth=ClientAuth(bcrypt_cost=4)) as gateway:
        with Client(
            f"https://{gateway.address}", user="root", password="rootpw", ca=str(authority.cert)
        ) as root:
            for user, role in (("root", "root"), ("alice", "lib")):
                root.auth.add_role(role)
                root.auth.add_user(user, f"{user}pw")
                root.auth.grant_role(user, role)
            root.auth.grant_permission("lib", "readwrite", "lib/", prefix=True)
            root.auth.enable()
        yield gateway.address, str(authority.cert)


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=NOT_INSTALLED if name in ("jetcd", "etcd3") else ()) for name in LIBRARIES],
)
def test_a_user_works_over_tls(name: str, guarded: tuple[str, str], tmp_path: Path) -> None:
    tool, program, probe, advice = LIBRARIES[name]
    (tmp_path / "go.mod").write_text(f"module users\n\ngo 1.24\n\nrequire {GO_MODULE} {GO_VERSION}\n")
    settings = os.environ | {"GOFLAGS": "-mod=mod", "GOPROXY": "off", "GOSUMDB": "off"}
    settings.pop("REQUESTS_CA_BUNDLE", None)  # etcd3gw would believe it more than what it is told
    settings.pop("CURL_CA_BUNDLE", None)
    if shutil.which(tool[0]) is None:
        pytest.skip(f"{tool[0]} is not installed")
    if probe:
        found = subprocess.run(probe, cwd=tmp_path, env=settings, capture_output=True, check=False)
        if found.returncode != 0:
            pytest.skip(f"{tool[0]} cannot find the library: {advice}")
    done = subprocess.run(
        [*tool, str(HERE / program), *guarded],
        cwd=tmp_path,
        env=settings,
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["kv", "transaction", "watch", "lease", "refusal", "token"]
