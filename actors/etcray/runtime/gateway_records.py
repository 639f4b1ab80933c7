"""One small file for each gateway that runs on this machine, in `gateways/` of the run directory.

Run records exist only on the launching machine. With these files, a command on any other machine finds the
cluster while Ray's head is down. A file counts only while its process lives, and the next gateway that starts
removes it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from etcray.errors import OptionsError
from etcray.protocol.spec import ClientTls, ClusterSpec, GatewaySpec, cluster_directory
from etcray.runtime.run_file import run_directory
from etcray.support.processes import boot_id, process_lives, process_started
from etcray_storage.files.atomic import replace_file

DIRECTORY: Final = "gateways"


class GatewayRecord(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    """The cluster's name."""
    data_directory: str
    """The cluster's own directory."""
    endpoint: str
    """HOST:PORT at which this machine reaches the gateway, with https:// in front if it serves TLS."""
    client_tls: ClientTls | None
    process_id: int
    process_started: float
    boot_id: str

    @property
    def lives(self) -> bool:
        return self.boot_id == boot_id() and process_lives(self.process_id, self.process_started)


def write(cluster: ClusterSpec, gateway: GatewaySpec) -> str:
    """Record this process as that gateway. Returns why that failed, or an empty string."""
    record = GatewayRecord(
        name=cluster.name,
        data_directory=cluster_directory(cluster),
        endpoint=("" if cluster.client_tls is None else "https://") + gateway.address,
        client_tls=cluster.client_tls,
        process_id=os.getpid(),
        process_started=process_started(os.getpid()),
        boot_id=boot_id(),
    )
    try:
        for path, earlier in _stored():
            if not earlier.lives:
                path.unlink(missing_ok=True)
        directory = run_directory() / DIRECTORY
        for level in (directory.parent, directory):
            level.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = directory / f"{cluster.name}.{gateway.name}.json"
        replace_file(path, msgspec.json.encode(record), directory / f".{os.getpid()}", durable=False)
    except (OSError, OptionsError) as error:
        return str(error)
    return ""


def living() -> list[GatewayRecord]:
    return [record for _, record in _stored() if record.lives]


def _stored() -> Iterator[tuple[Path, GatewayRecord]]:
    """Skips files that are not such records."""
    paths: list[Path] = []
    with suppress(OSError, OptionsError):
        paths = sorted((run_directory() / DIRECTORY).glob("*.json"))
    for path in paths:
        with suppress(OSError, msgspec.DecodeError):
            yield path, msgspec.json.decode(path.read_bytes(), type=GatewayRecord)
