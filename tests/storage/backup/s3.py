"""SeaweedFS as an S3 server on loopback. `.ci/long` installs it."""

from __future__ import annotations

import json
import secrets
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from etcray_bench.etcd import free_ports

KEY: Final = "dummy-key"
SECRET: Final = "dummy-secret"
ENVIRONMENT: Final = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ACCESS_KEY_ID": KEY,
    "AWS_SECRET_ACCESS_KEY": SECRET,
    "AWS_REGION": "us-east-1",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_CONFIG_FILE": "/dev/null",
    "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
}
"""For every process that loads the SDK, so that it contacts nothing but the given endpoint."""
START_SECONDS: Final = 120

needs_s3 = pytest.mark.long("needs SeaweedFS")


def url_at(port: int, path: str, credentials: str = "") -> str:
    return f"s3://{credentials}{path}?endpoint_override=127.0.0.1:{port}&scheme=http&region=us-east-1"


class S3:
    """One bucket, `tests`."""

    def __init__(self, port: int) -> None:
        from pyarrow import fs

        self.port = port
        self.files: Any = fs.S3FileSystem(
            access_key=KEY,
            secret_key=SECRET,
            region="us-east-1",
            endpoint_override=f"127.0.0.1:{port}",
            scheme="http",
            allow_bucket_creation=True,
        )

    def new_path(self) -> str:
        return f"tests/{secrets.token_hex(4)}"

    def url(self, path: str, credentials: str = "") -> str:
        return url_at(self.port, path, credentials)

    def put(self, path: str, content: bytes) -> None:
        with self.files.open_output_stream(path) as stream:
            stream.write(content)

    def get(self, path: str) -> bytes:
        with self.files.open_input_stream(path) as stream:
            return stream.read()

    def objects(self, path: str) -> dict[str, tuple[int, int]]:
        """Size and modification time, by relative name."""
        from pyarrow import fs

        found = self.files.get_file_info(fs.FileSelector(path, recursive=True, allow_not_found=True))
        return {one.path.removeprefix(f"{path}/"): (one.size, one.mtime_ns) for one in found if one.is_file}


@contextmanager
def running(directory: Path) -> Iterator[S3]:
    if (weed := shutil.which("weed")) is None:
        pytest.skip("SeaweedFS is not installed")
    identity = {
        "name": "tests",
        "credentials": [{"accessKey": KEY, "secretKey": SECRET}],
        "actions": ["Admin"],
    }
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"-{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = free_ports(len(names))
    command = [weed, "server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]
    command += [f"-s3.config={directory}/s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"]
    command += ["-master.volumeSizeLimitMB=256", "-volume.max=64", "-master.raftHashicorp"]
    command += [f"-filer.localSocket={directory}/f", f"-s3.localSocket={directory}/s"]
    command += [f"{name}={port}" for name, port in zip(names, ports, strict=True)]
    with pytest.MonkeyPatch.context() as patch, (directory / "log").open("wb") as log:
        for name, value in ENVIRONMENT.items():
            patch.setenv(name, value)
        server = subprocess.Popen(command, stdout=log, stderr=log, cwd=directory)
        try:
            yield _once_it_serves(server, ports[0], directory / "log")
        finally:
            server.kill()
            server.wait()


def _once_it_serves(server: subprocess.Popen[bytes], port: int, log: Path) -> S3:
    s3, deadline = S3(port), time.monotonic() + START_SECONDS
    while True:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
            s3.files.create_dir("tests")
            s3.put("tests/ready", b"yes")
            return s3
        except OSError as error:
            if server.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"SeaweedFS does not serve: {error}\n{log.read_text()[-2000:]}")
            time.sleep(0.5)
