"""Transient errors of S3 are retried for every kind of request, and permanent ones are not."""

from __future__ import annotations

import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

import pytest

from etcray_bench.etcd import free_ports
from etcray_storage.files import object_store
from etcray_storage.files.object_store import ObjectStore, ObjectStoreError, open_file_system, write_object

pytestmark = pytest.mark.slow

RESET: Final = 0
CODES: Final = {403: "AccessDenied", 404: "NoSuchBucket", 500: "InternalError"}
LISTING: Final = "<ListBucketResult><Contents><Key>path/x</Key><Size>4</Size></Contents></ListBucketResult>"
ANSWERS: Final = {
    "list": LISTING,
    "head": "data",
    "get": "data",
    "put": "",
    "copy": "<CopyObjectResult><ETag>1</ETag></CopyObjectResult>",
    "delete": "",
    "begin": "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>",
    "part": "",
    "complete": "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>",
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: S3

    def kind(self) -> str:
        marks = {"list-type": "list", "?uploads": "begin", "partNumber": "part", "uploadId": "complete"}
        plain = "copy" if "x-amz-copy-source" in self.headers else self.command.lower()
        return next((kind for mark, kind in marks.items() if mark in self.path), plain)

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers.get("Transfer-Encoding") == "chunked":
            while size := int(self.rfile.readline(), 16):
                self.rfile.read(size + 2)
            self.rfile.readline()
        kind = self.kind()
        self.server.requests[kind] += 1
        time.sleep(self.server.seconds.get(kind, 0))
        status = self.server.status(self.server.requests[kind])
        if status == RESET:
            self.close_connection = True
            return
        error = f"<Error><Code>{CODES.get(status, 'SlowDown')}</Code></Error>"
        body = (ANSWERS[kind] if status == 200 else error).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", "1")
        self.end_headers()
        self.wfile.write(b"" if kind == "head" else body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass


class S3(ThreadingHTTPServer):
    """Gives fixed answers. `status` gets the number of a request among those of its kind."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests: Counter[str] = Counter()
        self.status: Callable[[int], int] = lambda _: 200
        self.seconds: dict[str, float] = {}
        """How long it is silent before it answers a kind of request."""
        self.url = url_at(self.server_port)


def url_at(port: int) -> str:
    return (
        f"s3://key:dummy-secret@bucket/path?endpoint_override=127.0.0.1:{port}&scheme=http&region=us-east-1"
    )


@pytest.fixture(autouse=True)
def no_metadata_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def s3() -> Iterator[S3]:
    with S3() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_every_kind_of_request_outlasts_every_transient_error(s3: S3, tmp_path: Path) -> None:
    """The object is shorter than the text of an error."""
    failures = dict(enumerate([503, RESET, 500, 429], 1))
    s3.status = lambda number: failures.get(number, 200)
    store = ObjectStore(s3.url)
    assert store.tree().keys() == {"x"}
    store.download("x", tmp_path / "x")
    assert (tmp_path / "x").read_bytes() == b"data"
    store.replace(tmp_path / "x", "y")
    files, path = open_file_system(f"{s3.url}&allow_delayed_open=false")
    write_object(files, f"{path}/z", [b"in parts"])
    assert {kind for kind, count in s3.requests.items() if count > len(failures)} == ANSWERS.keys()


def test_completing_and_copying_a_large_object_may_take_longer_than_a_stall(
    s3: S3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """curl averages over 5 s, so it notices a stall only after the request's own bytes have left that."""
    monkeypatch.setattr(object_store, "S3_STALL_SECONDS", 1)
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 0)
    (tmp_path / "large").write_bytes(bytes(11 << 20))
    s3.seconds = {"complete": 8, "copy": 3}
    ObjectStore(s3.url).replace(tmp_path / "large", "large")
    assert (s3.requests["complete"], s3.requests["copy"]) == (1, 1)


def test_retries_last_for_the_stated_time(s3: S3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 0.5)
    s3.status = lambda _: 503
    files, path = open_file_system(s3.url)
    began = time.monotonic()
    with pytest.raises(OSError, match="SLOW_DOWN"):
        write_object(files, f"{path}/x", [b"data"])
    assert time.monotonic() - began >= 0.5
    assert s3.requests == {"put": 6}


def test_a_throttled_listing_is_not_silence(s3: S3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "PROBE_AFTER_SECONDS", 0.05)
    monkeypatch.setattr(object_store, "SILENCE_SECONDS", 0.7)
    store, until = ObjectStore(s3.url), time.monotonic() + 1
    s3.status = lambda _: 503 if time.monotonic() < until else 200
    assert store.tree().keys() == {"x"}


@pytest.mark.parametrize("status", [403, 404])
def test_a_permanent_error_is_not_retried(s3: S3, status: int) -> None:
    s3.status = lambda _: status
    files, path = open_file_system(s3.url)
    with pytest.raises(OSError, match=r"ACCESS_DENIED|NO_SUCH_BUCKET"):
        write_object(files, f"{path}/x", [b"data"])
    assert s3.requests == {"put": 1}
    with pytest.raises(ObjectStoreError, match="cannot list"):
        ObjectStore(s3.url).tree()
    assert s3.requests["list"] <= 2


def test_a_wrong_address_fails_a_listing_without_retries() -> None:
    began = time.monotonic()
    with pytest.raises(ObjectStoreError, match=r"cannot list .*connect"):
        ObjectStore(url_at(free_ports(1)[0])).tree()
    assert time.monotonic() - began < object_store.RETRY_SECONDS


def test_a_probe_that_times_out_is_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "S3_STALL_SECONDS", 1)
    monkeypatch.setattr(object_store, "RETRY_SECONDS", 0.1)
    monkeypatch.setattr(object_store, "PROBE_AFTER_SECONDS", 0.05)
    monkeypatch.setattr(object_store, "SILENCE_SECONDS", 2.5)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(ObjectStoreError, match="no answer"):
        ObjectStore(url_at(silent.getsockname()[1])).tree()
