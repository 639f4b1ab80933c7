"""Answers of etcd 3.7.4, kept in files so that comparisons with it need no etcd.

With `ETCRAY_ORACLE` set to an etcd program, a test asks that etcd instead and rewrites its file. Do that
after changing what a test asks.
"""

from __future__ import annotations

import json
import lzma
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from etcray_bench.etcd import EtcdCluster

FOLDER: Final = Path(__file__).parent
ORACLE: Final = os.environ.get("ETCRAY_ORACLE", "")


@contextmanager
def oracle(members: int = 1) -> Iterator[str]:
    """The endpoint of a new etcd to record from."""
    with (
        tempfile.TemporaryDirectory() as directory,
        EtcdCluster(Path(directory), members=members, binary=Path(ORACLE)) as etcd,
    ):
        yield etcd.endpoints[0]


def as_json(value: Any) -> Any:
    """As it comes back from a file: tuples are lists, keys are strings, and bytes are their `repr`."""
    return json.loads(json.dumps(value, default=repr))


def answers_of_etcd(name: str, ask: Callable[[str], Any], members: int = 1) -> Any:
    """What `ask` returned for the endpoint of a new etcd, `as_json`."""
    path = FOLDER / f"{name}.json.xz"
    if ORACLE:
        with oracle(members) as endpoint:
            path.write_bytes(lzma.compress(json.dumps(as_json(ask(endpoint))).encode()))
    return json.loads(lzma.decompress(path.read_bytes()))
