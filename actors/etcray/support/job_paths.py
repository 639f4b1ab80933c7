"""Keeps data out of Ray's package cache.

A job with a `working_dir` runs in a copy of that directory. Ray names the copy by its content and deletes it
when it likes, so the next submission has another one. Relative paths of data start at the home directory
there.
"""

from __future__ import annotations

import logging
import os
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final

from etcray.errors import OptionsError

_CACHES: Final = frozenset(
    ("runtime_resources", kind) for kind in ("working_dir_files", "py_modules_files", "pip", "uv", "conda")
)
_CACHE: Final = "Ray's package cache, which does not outlast the job"


def is_cached(path: Path) -> bool:
    """Whether it is in Ray's package cache, also through a symbolic link."""
    return not _CACHES.isdisjoint(pairwise(Path(os.path.realpath(path)).parts))


def lasting(path: str | os.PathLike[str]) -> Path:
    """The absolute path of a directory for data. Raises OptionsError if it could only be in the cache."""
    given = Path(path).expanduser()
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
    """A directory that came with the job, or else that an earlier job wrote through `lasting`."""
    given = Path(path).expanduser()
    return given if given.exists() or not is_cached(given) else lasting(given)


@lru_cache(32)
def _warn(text: str) -> None:
    """Once for each text."""
    logging.getLogger("etcray").warning(text)
