"""A task that only loads the function, to find out whether workers would stop the job."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, Final

from etcray.maps.errors import MapError
from etcray.maps.workers.pool import WAIT_SECONDS, Pool
from etcray.maps.workers.traces import Lost

ATTEMPTS_MAX: Final = 4


class _Handler:
    def __init__(self, function: Any, verify: Callable[[], None]) -> None:
        """The worker has compared its code and settings by now."""

    def __call__(self, work: None) -> bool:
        return True

    def close(self) -> None: ...


def load_once(make_pool: Callable[[Any, Any], Pool], function: Any) -> None:
    """Raises MapError if a worker's code or settings differ. `make_pool` takes a function and a handler."""
    outcome: Any = None
    # The function is only an argument here, so that no instance of a class is made.
    with closing(make_pool(partial(id, function), _Handler)) as pool:
        for _ in range(ATTEMPTS_MAX):
            while not pool.has_room(1):
                pool.collect(WAIT_SECONDS)
            pool.submit(None, None)
            while not (ended := pool.collect(WAIT_SECONDS)):
                continue
            ((_, outcome),) = ended
            if outcome is True:
                return
    reason = f": {outcome.reason}" if isinstance(outcome, Lost) else ""
    raise MapError(f"no worker could load the function, so no results were discarded{reason}")
