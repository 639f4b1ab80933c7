"""Emulators of S3, GCS and Azure on loopback, with dummy credentials. `.ci/long` installs them."""

from __future__ import annotations

import base64
import hmac
import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar, Final
from urllib.parse import urlencode

import pytest

from etcray_bench.etcd import free_ports
from tests.storage.backup.proxy import Request

BUCKET: Final = "tests"
START_SECONDS: Final = 120


class Emulator:
    """A server with one bucket."""

    program: ClassVar[str]
    environment: ClassVar[dict[str, str]] = {}
    """For the server, and for every process that loads the SDK."""

    def __init__(self) -> None:
        self.port, *self._other_ports = free_ports(8)

    def arguments(self, directory: Path) -> list[str]:
        raise NotImplementedError

    def url(self, path: str, port: int) -> str:
        raise NotImplementedError

    def files(self) -> Any:
        """Arrow's file system, with all rights and not through a proxy."""
        raise NotImplementedError

    def lacks(self, request: Request) -> bool:
        """The proxy refuses these, so that the SDK does not retry them."""
        return False

    @contextmanager
    def running(self, directory: Path) -> Iterator[Emulator]:
        if (program := shutil.which(self.program)) is None:
            pytest.skip(f"{self.program} is not installed")
        with pytest.MonkeyPatch.context() as patch, (directory / "log").open("wb") as log:
            for name, value in self.environment.items():
                patch.setenv(name, value)
            command = [program, *self.arguments(directory)]
            server = subprocess.Popen(command, stdout=log, stderr=log, cwd=directory)
            try:
                self._wait_until_it_serves(server, directory / "log")
                yield self
            finally:
                server.kill()
                server.wait()

    def _wait_until_it_serves(self, server: subprocess.Popen[bytes], log: Path) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                socket.create_connection(("127.0.0.1", self.port)).close()
                files = self.files()
                files.create_dir(BUCKET, recursive=False)
                # SeaweedFS answers the first write once it has one volume, and holds the second for 14 s,
                # until it has all. A test's write would time out and be repeated meanwhile.
                for _ in range(2):
                    with files.open_output_stream(f"{BUCKET}/ready") as stream:
                        stream.write(os.urandom(100_000))
                return
            except OSError as error:
                if server.poll() is not None or time.monotonic() > deadline:
                    pytest.fail(f"{self.program} does not serve: {error}\n{log.read_text()[-2000:]}")
                time.sleep(0.2)


class S3(Emulator):
    """SeaweedFS."""

    KEY: Final = "dummy-key"
    SECRET: Final = "dummy-secret"

    program = "weed"
    environment: ClassVar[dict[str, str]] = {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CONFIG_FILE": "/dev/null",
        "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
    }

    def arguments(self, directory: Path) -> list[str]:
        credentials = {"accessKey": self.KEY, "secretKey": self.SECRET}
        identity = {"name": "tests", "credentials": [credentials], "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        names = [
            f"-{part}.port{end}" for part in ("s3", "master", "volume", "filer") for end in ("", ".grpc")
        ]
        arguments = ["server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]
        arguments += [f"-s3.config={directory}/s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"]
        arguments += ["-master.volumeSizeLimitMB=256", "-volume.max=64", "-master.raftHashicorp"]
        arguments += [f"-filer.localSocket={directory}/f", f"-s3.localSocket={directory}/s"]
        ports = self.port, *self._other_ports
        return arguments + [f"{name}={port}" for name, port in zip(names, ports, strict=True)]

    def url(self, path: str, port: int) -> str:
        return f"s3://{path}?endpoint_override=127.0.0.1:{port}&scheme=http&region=us-east-1"

    def files(self) -> Any:
        from pyarrow import fs

        options = "allow_bucket_creation=true&allow_delayed_open=true"
        return fs.FileSystem.from_uri(f"{self.url(BUCKET, self.port)}&{options}")[0]


class Gcs(Emulator):
    """The client is anonymous, so that it does not look for credentials."""

    program = "fake-gcs-server"

    def arguments(self, directory: Path) -> list[str]:
        return [
            "-scheme=http",
            "-host=127.0.0.1",
            f"-port={self.port}",
            "-backend=memory",
            "-log-level=error",
        ]

    def url(self, path: str, port: int) -> str:
        return f"gs://anonymous@{path}?endpoint_override=127.0.0.1:{port}&scheme=http"

    def files(self) -> Any:
        from pyarrow import fs

        return fs.FileSystem.from_uri(f"{self.url(BUCKET, self.port)}&project_id=tests")[0]


class Azure(Emulator):
    """Azurite. Its URLs have a SAS token."""

    ACCOUNT: Final = "account"
    KEY: Final = base64.b64encode(b"dummy-key").decode()

    program = "azurite-blob"
    environment: ClassVar[dict[str, str]] = {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}

    def arguments(self, directory: Path) -> list[str]:
        arguments = ["--blobHost=127.0.0.1", f"--blobPort={self.port}", "--inMemoryPersistence", "--silent"]
        return [*arguments, "--disableTelemetry", "--skipApiVersionCheck"]

    def url(self, path: str, port: int) -> str:
        token = {"sp": "rwdlac", "ss": "b", "srt": "co", "se": "2200-01-01T00:00:00Z", "sv": "2020-12-06"}
        signed = "{0}\n{sp}\n{ss}\n{srt}\n\n{se}\n\n\n{sv}\n\n".format(self.ACCOUNT, **token)
        signature = hmac.digest(base64.b64decode(self.KEY), signed.encode(), "sha256")
        query = urlencode(token | {"sig": base64.b64encode(signature)})
        return f"abfs://{self.ACCOUNT}@127.0.0.1:{port}/{path}?enable_tls=false&{query}"

    def lacks(self, request: Request) -> bool:
        """Azurite answers a batch with a SAS token with status 500."""
        return "comp=batch" in request.target

    def files(self) -> Any:
        from pyarrow import fs

        address = f"127.0.0.1:{self.port}"
        return fs.AzureFileSystem(
            self.ACCOUNT,
            account_key=self.KEY,
            blob_storage_authority=address,
            dfs_storage_authority=address,
            blob_storage_scheme="http",
            dfs_storage_scheme="http",
        )
