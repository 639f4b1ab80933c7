"""A new location for backups on each kind of store, which a test can also change behind etcray's back."""

from __future__ import annotations

import itertools
import secrets
from pathlib import Path
from typing import Any, Final

import pytest

from etcray_storage.backup.directories import Directory, open_directory
from tests.storage.backup.emulators import BUCKET, Emulator
from tests.storage.backup.proxy import Proxy

needs_emulator: Final = pytest.mark.long(part="backups")

OBJECT_STORES: Final = [pytest.param(kind, marks=needs_emulator) for kind in ("s3", "gcs", "azure")]
STORES: Final = ["directory", *OBJECT_STORES]


def only_on(*kinds: str) -> pytest.MarkDecorator:
    """Limits the fixture `location` to some object stores."""
    stores = [pytest.param(kind, marks=needs_emulator) for kind in kinds]
    return pytest.mark.parametrize("location", stores, indirect=True)


on_object_stores: Final = only_on("s3", "gcs", "azure")


class AnyLocation:
    """A directory on the file system. Names are relative to it."""

    kind = "directory"

    def __init__(self, scratch: Path) -> None:
        from pyarrow import fs

        (scratch / "location").mkdir()
        self.url = self.path = str(scratch / "location")
        """What a user gives to etcray."""
        self._files: Any = fs.LocalFileSystem()
        self._stagings = (scratch / f"staging{number}" for number in itertools.count())

    def open(self) -> Directory:
        """Opens it anew, as another process would."""
        return open_directory(self.url, next(self._stagings))

    def put(self, name: str, content: bytes) -> None:
        """In an object store this writes no directory marker."""
        if self.kind == "directory":
            Path(self.path, name).parent.mkdir(parents=True, exist_ok=True)
            Path(self.path, name).unlink(missing_ok=True)  # parts are read-only
        with self._files.open_output_stream(f"{self.path}/{name}", compression=None) as stream:
            stream.write(content)

    def get(self, name: str) -> bytes:
        with self._files.open_input_stream(f"{self.path}/{name}", compression=None) as stream:
            return stream.read()

    def remove(self, *names: str) -> None:
        for name in names:
            self._files.delete_file(f"{self.path}/{name}")

    def empty(self) -> None:
        self._files.delete_dir_contents(self.path)

    def names(self) -> set[str]:
        """All files, at any depth."""
        from pyarrow import fs

        found = self._files.get_file_info(fs.FileSelector(self.path, recursive=True, allow_not_found=True))
        return {one.path.removeprefix(f"{self.path}/") for one in found if one.is_file}


class RemoteLocation(AnyLocation):
    """A prefix in an emulator's bucket. Only etcray's requests pass through `proxy`."""

    def __init__(self, scratch: Path, kind: str, emulator: Emulator) -> None:
        super().__init__(scratch)
        self.kind, self.emulator, self.proxy = kind, emulator, Proxy(emulator.port)
        self.proxy.refuses = emulator.lacks
        self.prefix = f"{secrets.token_hex(4)}/etcray"
        self.path = f"{BUCKET}/{self.prefix}"
        self.url = emulator.url(self.path, self.proxy.port)
        self._files = emulator.files()
