"""The errors and warnings of jobs."""

from __future__ import annotations

import warnings


class MapError(Exception):
    """The job stopped. Its committed results are kept, and the same call resumes it. If the function
    raised, `__cause__` is a copy of its exception.

    With `on_error="collect"`, one of these takes the place of each result that could not be computed."""

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        # Not class attributes: those would hide the values in the exception that `ray.get` raises.
        self.index: int | None = None
        """The index of the failed item, if one failed."""
        self.key: str | None = None
        """The key of that item, if the job has `key=`."""


class MapChangedError(MapError):
    """A job of this name exists with another function, other items or another codec."""


def warn(text: str, stacklevel: int = 1) -> None:
    warnings.warn(text, RuntimeWarning, stacklevel=stacklevel + 1)
