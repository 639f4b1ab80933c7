"""A task as an item of a queue, and the report of its failure to another queue."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from etcray.client.core.requests import Put
from etcray.client.generated.queue import Queue
from etcray.client.objects import queue_items
from etcray.client.objects.queue_items import Item

UNPROCESSABLE: Final = "unprocessable task: "
"""How the error of such a task begins."""
REPORTED_CHARACTERS_MAX: Final = 2_000
"""A report shares its transaction with the whole task, which may nearly fill it."""


def new_id() -> str:
    return str(uuid.uuid4())


def as_value(name: str, args: Sequence[Any] | None, kwargs: Mapping[str, Any] | None) -> dict[str, Any]:
    value = {"task": name, "args": () if args is None else args, "kwargs": {} if kwargs is None else kwargs}
    parts_of(value)
    return value


def parts_of(value: Any) -> tuple[str, Sequence[Any], dict[str, Any]]:
    match value:
        case {"task": str(name), "args": list(args) | tuple(args), "kwargs": dict(kwargs)}:
            if all(isinstance(keyword, str) for keyword in kwargs):
                return name, args, kwargs
    raise TypeError("a task needs a name, args as a list or tuple, and kwargs as a dict with str keys")


@dataclass(frozen=True)
class Reports:
    """Makes the puts that tell another queue of a task's last failure; see `Layout.on_last_failure`."""

    failed: Queue[Any] | None
    unprocessable: Queue[Any] | None

    def __call__(self, name: bytes, item: Item, error: str) -> list[Put]:
        is_unprocessable = error.startswith(UNPROCESSABLE)
        queue = self.unprocessable if is_unprocessable else self.failed
        if queue is None:
            return []
        try:
            texts = [
                str(part)[:REPORTED_CHARACTERS_MAX] for part in parts_of(item.decoded(queue._codec, name))
            ]
        except Exception:  # unpickling and `str` run the user's code
            texts = ["", "", ""]
        (task, args, kwargs), task_id = texts, queue_items.id_of(name)
        # In the order of Celery's adapter, for which handlers of these queues were written.
        if is_unprocessable:
            report = as_value(task, [task, task_id, args, error, kwargs], None)
        else:
            report = as_value(task, [task_id, error, args, kwargs, error], None)
        ((plain, new),), _ = queue._new_items([report], 0)
        new_name = queue_items.named(plain, new_id(), 0)
        return [*queue._layout.put_ready(new_name, new), *queue._layout.unfinished(new_name)]
