"""The task that `Cluster.drain` of 0.3 sends, by this name, to Ray workers that may have this release."""

from __future__ import annotations

import time
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, NamedTuple, cast

from etcray.client import Client, Message, Queue
from etcray.client.workers.calls import report

TASK_SECONDS: Final = 5.0
GET_SECONDS: Final = 0.5


class Handler(NamedTuple):
    queue: Queue[Any]
    function: Callable[[Message[Any]], object]
    verify: Callable[[], None]

    def close(self) -> None:
        cast(Client, self.queue._client).close()

    def __call__(self, _work: None) -> bool:
        deadline = time.monotonic() + TASK_SECONDS
        try:
            while time.monotonic() < deadline and (message := self.queue.get(timeout=GET_SECONDS)):
                self.verify()
                try:
                    with message:
                        if isinstance(
                            self.function(message), CoroutineType | GeneratorType | AsyncGeneratorType
                        ):
                            raise TypeError("calling an async or generator function does not run it")
                except Exception as error:
                    report(message.id, message.attempt, error)
        finally:
            self.queue.close()
        return True
