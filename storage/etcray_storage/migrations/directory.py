"""Runs the conversions of a member's directory."""

from __future__ import annotations

from etcray_storage.errors import StorageFullError
from etcray_storage.files.data_directory import DataDirectory
from etcray_storage.files.disk_space import Ballast
from etcray_storage.files.file_errors import refusal
from etcray_storage.migrations.blob_segments import convert_blob_segments
from etcray_storage.migrations.value_sizes import add_value_sizes
from etcray_storage.support.progress import Job


def migrate(directory: DataDirectory, job: Job | None = None) -> None:
    """Convert the log and the tables, neither of which may be open, reporting the progress to `job`.

    Raises StorageCorruptError for damage. After another OperatingError, such as StorageFullError, the call
    can be repeated."""
    if directory.identity.is_migrated:
        return
    job = job or Job()
    try:
        _convert(directory, job)
    except StorageFullError:
        if not Ballast(directory.path).release():
            raise
        _convert(directory, job)
    directory.mark_migrated()


def _convert(directory: DataDirectory, job: Job) -> None:
    try:
        job.begin("converts its tables")
        add_value_sizes(directory.path / "tables")
        convert_blob_segments(directory.path / "log", job)
    except OSError as e:
        raise refusal(directory.path, e) from e
