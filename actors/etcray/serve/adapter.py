"""Serve's `TaskProcessorAdapter`."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from functools import partial
from typing import Any, Final

from ray.serve.schema import TaskProcessorAdapter, TaskProcessorConfig, TaskResult

from etcray.client import AsyncClient, Client
from etcray.client.errors import EtcrayError
from etcray.client.objects.queue_items import PRIORITY_MAX, text_of
from etcray.client.objects.queue_status import ItemStatus
from etcray.client.workers.worker import _twin
from etcray.serve import replica, tasks
from etcray.serve.connecting import check_names, chosen, connector
from etcray.serve.consumer import Consumer
from etcray.support.durations import Seconds, to_seconds

QUEUE_OPTIONS: Final = ("codec", "ttl", "retry_delay", "result_ttl")
WORKER_OPTIONS: Final = ("time_limit", "rate", "per")
OPTIONS: Final = (*QUEUE_OPTIONS, *WORKER_OPTIONS, "unknown_task_wait", "priority_order")
UNKNOWN_TASK_WAIT: Final = 600.0
STATUSES: Final = {
    "waiting": "PENDING",
    "running": "STARTED",
    "done": "SUCCESS",
    "failed": "FAILURE",
    "cancelled": "REVOKED",
    "unknown": "UNKNOWN",
}


class TaskAdapter(TaskProcessorAdapter):
    """Keeps Serve's tasks in the etcray queue `queue_name`. `adapter_config` is None, or a dict of options.
    Unless it has `endpoints` or a `client`, the adapter finds the cluster as `Cluster.connect` does."""

    def __init__(self, config: TaskProcessorConfig) -> None:
        options = {} if config.adapter_config is None else config.adapter_config
        if not isinstance(options, Mapping):
            raise TypeError(f"adapter_config must be None or a dict, not a {type(options).__name__}")
        if config.max_retries is not None and config.max_retries < 0:
            raise ValueError(f"max_retries must be None or at least 0, not {config.max_retries}")
        if config.queue_name in (config.failed_task_queue_name, config.unprocessable_task_queue_name):
            raise ValueError(f"the queue {config.queue_name!r} cannot receive its own failed tasks")
        if (order := options.get("priority_order")) not in (None, "lower_first", "higher_first"):
            raise ValueError(f'priority_order must be "lower_first" or "higher_first", not {order!r}')
        self._config, self._options, self._connect = config, options, _connector(options)
        self._handlers: dict[str, Callable[..., Any]] = {}

    def initialize(self, consumer_concurrency: int = 5) -> None:
        """Connect. Producers call this too, so it consumes nothing."""
        config, options, kv = self._config, self._options, self._connect()
        attempts = sys.maxsize if config.max_retries is None else config.max_retries + 1
        arguments = chosen(options, QUEUE_OPTIONS)
        self._client = kv
        self._queue = kv.queue(config.queue_name, max_attempts=attempts, **arguments)
        self._async_queue = _twin(AsyncClient, kv).queue(config.queue_name, **arguments)
        names = config.failed_task_queue_name, config.unprocessable_task_queue_name
        reports = tasks.Reports(*(None if name is None else kv.queue(name, **arguments) for name in names))
        # A status call may be the first to notice that a replica has died on a task's last attempt.
        self._queue._layout.on_last_failure = self._async_queue._layout.on_last_failure = reports
        self._consumer = Consumer(
            self._queue,
            self._handlers,
            to_seconds(options.get("unknown_task_wait", UNKNOWN_TASK_WAIT)),
            concurrency=consumer_concurrency,
            **chosen(options, WORKER_OPTIONS),
        )

    # --- consumers --------------------------------------------------------------------------------

    def register_task_handle(self, func: Callable[..., Any], name: str | None = None) -> None:
        name = name or func.__name__
        if self._handlers.setdefault(name, func) != func:
            raise ValueError(f"two handlers are named {name!r}")

    def start_consumer(self, **kwargs: Any) -> None:
        if kwargs:
            raise TypeError(f"start_consumer takes no options, but got {', '.join(kwargs)}")
        owners = (getattr(handler, "__self__", None) for handler in self._handlers.values())
        deployment = next((owner for owner in owners if getattr(owner, "_adapter", None) is self), None)

        def on_death() -> None:
            if deployment is not None:
                replica.end(f"the consumer of the queue {self._queue.name!r} is {self._consumer.state}")

        self._consumer.prepare(on_death)
        replica.when_configured(deployment, self._consumer.start)

    def stop_consumer(self, timeout: Seconds = 10.0) -> None:
        """Give the running tasks `timeout` seconds, and then release them without using up an attempt."""
        self._consumer.stop_within(to_seconds(timeout))

    def shutdown(self) -> None:
        """Stop consuming, and close the client."""
        self.stop_consumer()
        self._client.close()

    # --- producers --------------------------------------------------------------------------------

    def enqueue_task_sync(
        self, task_name: str, args: Any = None, kwargs: Any = None, **options: Any
    ) -> TaskResult:
        """The options are `task_id`, `priority` (0 to 9, in the `priority_order`) and `countdown` in seconds.
        If the queue knows the `task_id`, nothing is added, and the status is that of the existing task."""
        value = tasks.as_value(task_name, args, kwargs)
        task_id = self._queue.put(value, **_put_options(options, self._options.get("priority_order")))
        return self.get_task_status_sync(task_id) if "task_id" in options else _pending(task_id)

    async def enqueue_task_async(
        self, task_name: str, args: Any = None, kwargs: Any = None, **options: Any
    ) -> TaskResult:
        value = tasks.as_value(task_name, args, kwargs)
        task_id = await self._async_queue.put(
            value, **_put_options(options, self._options.get("priority_order"))
        )
        return await self.get_task_status_async(task_id) if "task_id" in options else _pending(task_id)

    def get_task_status_sync(self, task_id: str) -> TaskResult:
        """The status is one of Celery's, or UNKNOWN. With RETRY and FAILURE, the result is the error."""
        return _task_result(self._queue.status(task_id))

    async def get_task_status_async(self, task_id: str) -> TaskResult:
        return _task_result(await self._async_queue.status(task_id))

    def cancel_task_sync(self, task_id: str) -> bool:
        """Returns whether the task is now cancelled."""
        return self._queue.cancel(task_id)

    async def cancel_task_async(self, task_id: str) -> bool:
        return await self._async_queue.cancel(task_id)

    def get_metrics_sync(self) -> dict[str, Any]:
        """The fields of the queue's `stats`."""
        return asdict(self._queue.stats())

    async def get_metrics_async(self) -> dict[str, Any]:
        return asdict(await self._async_queue.stats())

    def health_check_sync(self) -> list[dict[str, Any]]:
        """An entry for the store, and one for this adapter's consumer if that was started."""
        try:
            self._queue.stats()
            state, is_healthy = "reachable", True
        except EtcrayError as error:
            state, is_healthy = text_of(error), False
        found = [{"name": "store", "healthy": is_healthy, "state": state}]
        if (state := self._consumer.state) != "not started":
            found.append({"name": "consumer", "healthy": state in ("prepared", "running"), "state": state})
        return found

    async def health_check_async(self) -> list[dict[str, Any]]:
        return await asyncio.to_thread(self.health_check_sync)


def _connector(options: Mapping[str, Any]) -> Callable[[], Client]:
    if "client" not in options:
        return connector(options, OPTIONS)
    check_names(options, ("client", *OPTIONS))
    if not isinstance(client := options["client"], Client | AsyncClient):
        raise TypeError(f"client must be a Client or an AsyncClient, not a {type(client).__name__}")
    return partial(_twin, Client, client)


def _put_options(options: Mapping[str, Any], order: str | None) -> dict[str, Any]:
    check_names(options, ("task_id", "priority", "countdown"))
    given = {name: value for name, value in options.items() if value is not None}
    task_id = given["task_id"] if "task_id" in given else tasks.new_id()
    priority = _priority(given.get("priority", 0), order)
    return {"id": task_id, "priority": priority, "delay": given.get("countdown", 0)}


def _priority(given: Any, order: str | None) -> Any:
    """The queue's priority for a task's. The queue refuses one that is not valid."""
    if type(given) is bool or not isinstance(given, int) or not 0 <= given <= PRIORITY_MAX:
        return given
    if order is None and given:
        raise ValueError(
            'a priority needs "priority_order" in adapter_config: "lower_first" if 0 is the most urgent, as '
            'in Celery on Redis, or "higher_first" if 9 is, as on RabbitMQ and in the queues of etcray'
        )
    return PRIORITY_MAX - given if order == "lower_first" else given


def _pending(task_id: str) -> TaskResult:
    return TaskResult(id=task_id, status="PENDING", created_at=time.time(), result=None)


def _task_result(found: ItemStatus) -> TaskResult:
    status = "RETRY" if found.state == "waiting" and found.attempts else STATUSES[found.state]
    result = found.error if status in ("RETRY", "FAILURE") else found.result
    return TaskResult(id=found.id, status=status, created_at=found.due_at, result=result)
