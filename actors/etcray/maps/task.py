"""One batch of a job, as it runs in a Ray worker."""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from etcray.client import Client, NotAnsweredError, UnavailableError
from etcray.client.objects import codecs
from etcray.client.objects.blocking_base import run
from etcray.maps import records
from etcray.maps.records import Job

COMMIT_SECONDS: Final = 1.0
"""Results are committed after the first item that ends so long after the last commit."""


@dataclass(slots=True)
class Outcome:
    seconds: float = 0.0
    failed_index: int | None = None
    error: str = ""
    """The traceback of the item that failed; without one, why the store could not be reached."""
    is_replaced: bool = False


def run_batch(
    function: Callable[[Any], Any],
    client: Client,
    job: Job,
    codec: codecs.Codec,
    batch: Sequence[tuple[int, Any]],
) -> Outcome:
    """Stops at the first item that fails, and commits those before it."""
    outcome, started = Outcome(), time.monotonic()
    results: list[tuple[int, bytes]] = []
    size, commit_at = 0, started + COMMIT_SECONDS
    with client:
        for index, item in batch:
            try:
                results.append((index, codecs.encode(function(item), codec)))
                size += len(results[-1][1])
            except Exception:
                outcome.failed_index, outcome.error = index, traceback.format_exc()
            is_last = index == batch[-1][0] or outcome.failed_index is not None
            if is_last or size >= codecs.VALUE_BYTES_MAX or time.monotonic() >= commit_at:
                try:
                    outcome.is_replaced = not run(
                        client, records.commit_results(client._objects, job, results)
                    )
                except (UnavailableError, NotAnsweredError) as error:
                    return Outcome(error=f"its result could not be committed: {error}")
                results, size, commit_at = [], 0, time.monotonic() + COMMIT_SECONDS
            if is_last or outcome.is_replaced:
                break
    outcome.seconds = time.monotonic() - started
    return outcome
