"""The record of the machines on which the owner of a backup location keeps its data.

Their disks may have writes that no backup has, so an automatic restore looks for them first. The record has a
file of its own, which is rewritten only when members move: a manifest may be hours old, and a crash may catch
the heartbeat half written. A stop that has backed up every write empties the record, and the next start fills
it again.
"""

from __future__ import annotations

from typing import Final

import msgspec

from etcray_storage.backup.directories import Directory
from etcray_storage.errors import StorageCorruptError

NAME: Final = "etcray-nodes.json"


class Node(msgspec.Struct, frozen=True, order=True):
    hostname: str
    address: str
    node_name: str = ""

    def __str__(self) -> str:
        return f"{self.node_name or self.hostname} ({self.address})"


UNKNOWN: Final = Node("unknown", f"{NAME} is damaged")
"""It stands for the machines of a record that cannot be read."""


class Nodes(msgspec.Struct, frozen=True):
    cluster_id: str
    nodes: tuple[Node, ...]
    format: int = 1
    """Later formats may only add fields."""


def read_nodes(directory: Directory, cluster_ids: set[str]) -> tuple[Node, ...]:
    """Empty unless one of these clusters has recorded any. Raises DataDirectoryError."""
    if NAME not in directory.entries():
        return ()
    try:
        record = msgspec.json.decode(directory.read(NAME), type=Nodes)
    except (FileNotFoundError, StorageCorruptError, msgspec.MsgspecError):
        return (UNKNOWN,)
    return record.nodes if record.cluster_id in cluster_ids else ()


def record_nodes(directory: Directory, record: Nodes) -> None:
    """Write the record if the location has another. Raises OperatingError."""
    directory.refresh()
    if read_nodes(directory, {record.cluster_id}) != record.nodes:
        directory.write(NAME, record)
