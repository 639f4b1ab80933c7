"""Resolves the paths and URLs that users give, and keeps data out of Ray's package cache.

A job with a `working_dir` runs in a copy of that directory. Ray names the copy by its content and may delete
it at any time, so the next submission gets a different one. In such a job, relative data paths are resolved
against the home directory.
"""

from __future__ import annotations

import logging
import os
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from etcray.errors import OptionsError
from etcray_storage.files import urls

_CACHES: Final = frozenset(
    ("runtime_resources", kind) for kind in ("working_dir_files", "py_modules_files", "pip", "uv", "conda")
)
_CACHE: Final = "Ray's package cache, which does not outlast the job"


def is_cached(path: Path) -> bool:
    """Whether the path is in Ray's package cache, also through a symbolic link."""
    return not _CACHES.isdisjoint(pairwise(Path(os.path.realpath(path)).parts))


def is_object_url(location: str | os.PathLike[str]) -> bool:
    """Whether the location is in S3, GCS or Azure. Raises OptionsError for a URL that cannot be used."""
    text = os.fspath(location)
    scheme = urls.scheme_of(text)
    if scheme in urls.OBJECT_SCHEMES and not text.startswith(f"{scheme}://"):
        raise OptionsError(f"{urls.shown(text)} is not a valid URL: give {scheme}://BUCKET/PATH, as a string")
    if scheme not in ("", "file", *urls.OBJECT_SCHEMES):
        raise OptionsError(f"{scheme}:// is not supported: give a path, or an s3://, gs:// or abfs:// URL")
    return scheme in urls.OBJECT_SCHEMES


def local(path: str | os.PathLike[str]) -> Path:
    """A path, also from a file:// URL. Raises OptionsError for any other URL."""
    text = os.fspath(path)
    if not (scheme := urls.scheme_of(text)):
        return Path(text)
    rest = text[len(scheme) + 1 :].removeprefix("//localhost").removeprefix("//")
    if scheme != "file" or not rest.startswith("/"):
        raise OptionsError(
            f"{urls.shown(text)} is a URL, but a local path is needed here. Only backups, snapshots to "
            "restore and history exports can be in object storage"
        )
    return Path(unquote(rest))


def persistent_location(location: str | os.PathLike[str]) -> str:
    """Resolve a path with `persistent_path`; return the URL of an object store unchanged."""
    return os.fspath(location if is_object_url(location) else persistent_path(location))


def location_to_read(location: str | os.PathLike[str]) -> str:
    """Resolve a path with `to_read`; return the URL of an object store unchanged."""
    return os.fspath(location if is_object_url(location) else to_read(location))


def persistent_path(path: str | os.PathLike[str]) -> Path:
    """The absolute path of a directory for data. Raises OptionsError if it could only be in the cache."""
    given = local(path).expanduser()
    here = given.absolute()
    if not is_cached(here):
        return here
    home = Path(os.path.expanduser("~"))
    moved = Path(os.path.normpath(home / given))
    if not moved.is_relative_to(home) or not moved.is_absolute() or is_cached(moved):
        raise OptionsError(f"{here} is in {_CACHE}. Give an absolute path outside it")
    if not moved.exists() and here.is_dir() and any(here.iterdir()):
        raise OptionsError(
            f"{given} has files, but is in {_CACHE}. Copy {here} to {moved} to use them, or give an absolute "
            "path, or exclude it from the job's working directory"
        )
    _warn(f"warning: using {moved} for {given}, because the working directory is in {_CACHE}")
    return moved


def to_read(path: str | os.PathLike[str]) -> Path:
    """Resolve a path for reading: one shipped with the job, else one that an earlier job got from
    `persistent_path`."""
    given = local(path).expanduser()
    return given if given.exists() or not is_cached(given) else persistent_path(given)


@lru_cache(32)
def _warn(text: str) -> None:
    """Log each distinct warning once."""
    logging.getLogger("etcray").warning(text)
