"""No option of an object store's URL changes another, or etcray's limits."""

from __future__ import annotations

import http.server
import itertools
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray_storage.files import object_store
from etcray_storage.files.object_store import ObjectStore, ObjectStoreError, open_file_system

pytestmark = pytest.mark.slow

LISTING = b"<ListBucketResult><Contents><Key>b/x</Key><Size>1</Size></Contents></ListBucketResult>"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(LISTING)))
        self.end_headers()
        self.wfile.write(LISTING)


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory, self.tls = directory, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.socket = self.tls.wrap_socket(self.socket, server_side=True)
        self.url = f"s3://key:secret@bucket/b?endpoint_override=127.0.0.1:{self.server_port}&region=us-east-1"
        self.renew("IP:127.0.0.1")

    def renew(self, name: str) -> None:
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store"
        command += f" -addext subjectAltName={name} -keyout key -out ca.pem && openssl rehash ."
        subprocess.run(command, shell=True, check=True, cwd=self.directory, capture_output=True)
        self.tls.load_cert_chain(self.directory / "ca.pem", self.directory / "key")


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr(object_store, "_s3_retries", lambda: 0)
    with Server(tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_s3_keeps_its_limits_and_verifies_as_told_under_all_options(server: Server, tmp_path: Path) -> None:
    choices = (
        ("", f"&tls_ca_file_path={tmp_path}/ca.pem"),
        ("", f"&tls_ca_dir_path={tmp_path}"),
        ("", "&tls_verify_certificates=true", "&tls_verify_certificates=false"),
        ("", "&smart_defaults=standard&allow_bucket_creation=true"),
    )
    for options in map("".join, itertools.product(*choices)):
        files, _ = open_file_system(server.url + options)
        for size, seconds in ((1, 5), (object_store.LARGE_BYTES, 600)):
            arguments = object_store._s3_arguments(object_store._for_size(files, size))
            assert (arguments["request_timeout"], arguments["connect_timeout"]) == (seconds, 5), options
            assert arguments["allow_delayed_open"], options
            assert arguments["allow_bucket_creation"] == ("creation" in options), options
        if "tls_ca" in options or "false" in options:
            assert list(ObjectStore(server.url + options).entries()) == ["x"], options
        else:
            with pytest.raises(ObjectStoreError, match="curlCode: 60"):
                ObjectStore(server.url + options).entries()


def test_an_unverified_server_may_renew_its_certificate_and_have_any_name(server: Server) -> None:
    store = ObjectStore(url := f"{server.url}&tls_verify_certificates=false")
    server.renew("IP:127.0.0.1")
    with pytest.raises(ObjectStoreError):
        store.entries()
    assert list(store.entries()) == ["x"]
    server.renew("DNS:elsewhere")
    assert list(ObjectStore(url).entries()) == ["x"]


@pytest.mark.parametrize("option", ["", "&location=eu", "&project_id=p", "&retry_limit_seconds=7"])
def test_gcs_keeps_its_limit(option: str) -> None:
    files, _ = open_file_system(f"gs://anonymous@bucket/b?endpoint_override=127.0.0.1:1&scheme=http{option}")
    limit = files.__reduce__()[1][0]["retry_time_limit"].total_seconds()
    assert limit == (7 if "retry" in option else object_store.RETRY_SECONDS)
