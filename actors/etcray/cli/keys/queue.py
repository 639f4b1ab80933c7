"""queue ls, stats, retry, show and cancel: the queues that Python programs create with `Client.queue`."""

from __future__ import annotations

import json
from dataclasses import asdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.option_classes import Commands
from etcray.errors import CommandFailedError, OptionsError

if TYPE_CHECKING:
    from etcray.client import Client, ItemStatus, Queue, QueueStats

QueueName = Annotated[str, typer.Argument(metavar="NAME", help="Name of the queue.", show_default=False)]
ItemId = Annotated[str, typer.Argument(metavar="ID", help="The id that `put` returned.", show_default=False)]

app = Commands()
queue_app = Commands(help="Inspect work queues, cancel items, and retry dead letters.", no_args_is_help=True)
app.add_typer(queue_app, name="queue")


def _queue(client: Client, name: str) -> Queue[object]:
    if not name:
        raise OptionsError("the name of a queue cannot be empty")
    return client.queue(name)


def client_of(at: ClientOptions) -> Client:
    """A client whose retries end within --command-timeout."""
    client = at.client()
    client._objects.retry_seconds = client.timeout / 2
    return client


def _table(queues: list[QueueStats]) -> list[str]:
    from etcray.cli.output import columns

    def age(seconds: float | None) -> str:
        return "-" if seconds is None else f"{seconds:.1f}s"

    rows = [
        [
            one.name,
            *map(str, (one.ready, one.delayed, one.active, one.dead, one.consumers)),
            age(one.oldest_ready_seconds),
            age(one.longest_active_seconds),
        ]
        for one in queues
    ]
    head = ["QUEUE", "READY", "DELAYED", "ACTIVE", "DEAD", "CONSUMERS", "OLDEST READY", "LONGEST ACTIVE"]
    return columns([head, *rows])


@queue_app.command(name="ls")
def list_queues(*, at: ClientOptions) -> None:
    """List all queues, with their numbers of ready, delayed, active and dead items."""
    with client_of(at) as client:
        queues = [client.queue(name).stats() for name in client.queues()]
    at.answer({"queues": [asdict(one) for one in queues]}, _table(queues))


@queue_app.command()
def stats(
    name: QueueName,
    limit: Annotated[int, typer.Option("--limit", min=1, help="Show at most this many dead letters.")] = 20,
    *,
    at: ClientOptions,
) -> None:
    """Show one queue, and its oldest dead letters with their errors."""
    from etcray.cli.output import columns

    with client_of(at) as client:
        queue = _queue(client, name)
        found, letters = queue.stats(), queue.dead_letters(limit)
    lines = _table([found])
    if letters:
        rows = [[one.id, str(one.attempts), " ".join(one.error.split())] for one in letters]
        lines += ["", *columns([["DEAD LETTER", "ATTEMPTS", "ERROR"], *rows])]
    dead = [{"id": one.id, "attempts": one.attempts, "error": one.error} for one in letters]
    at.answer({**asdict(found), "dead_letters": dead}, lines)


@queue_app.command()
def retry(
    name: QueueName,
    ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID]...", help="Dead letters to retry. Default: all.", show_default=False),
    ] = None,
    *,
    at: ClientOptions,
) -> None:
    """Return dead letters to the queue, with a new set of attempts."""
    with client_of(at) as client:
        count = _queue(client, name).retry_dead(ids or None)
    if ids and count < len(set(ids)):
        raise CommandFailedError(
            f"retried {count} of {len(set(ids))}: the others are not dead letters of queue {name!r}. "
            "`etcray queue stats` lists them"
        )
    at.answer({"name": name, "retried": count}, [f"retried {count} dead letter{'' if count == 1 else 's'}"])


def _status(queue: Queue[object], item_id: str) -> ItemStatus:
    """Of a known item. Its result is not decoded, because it may be a pickle."""
    from etcray.client.objects import queue_status

    try:
        found = queue._run(queue_status.status(queue._context, queue._layout, None, item_id))
    except ValueError as error:
        raise OptionsError(str(error)) from error
    if found.state == "unknown":
        raise CommandFailedError(
            f"queue {queue.name!r} has no item {item_id!r}: it was never put, or has ended and has no record"
        )
    return found


@queue_app.command()
def show(name: QueueName, item_id: ItemId, *, at: ClientOptions) -> None:
    """Show one item's state, attempts, last error and result. A pickled result is not shown."""
    from etcray.cli.output import columns
    from etcray.client import CodecError

    with client_of(at) as client:
        found = _status(_queue(client, name), item_id)
    try:
        result, is_pickled = found.result and found.result.decoded("json", b""), False
    except CodecError:
        result, is_pickled = None, True
    due_at = datetime.fromtimestamp(found.due_at or 0, UTC).isoformat(timespec="milliseconds")
    rows = [["id", found.id], ["state", found.state], ["attempts", str(found.attempts)], ["due at", due_at]]
    if found.error:
        rows.append(["last error", " ".join(found.error.split())])
    if found.state == "done":
        rows.append(["result", "(a pickle)" if is_pickled else json.dumps(result, ensure_ascii=False)])
    fields = {"id": found.id, "state": found.state, "attempts": found.attempts, "error": found.error}
    at.answer({**fields, "due_at": due_at, "result": result, "is_result_pickled": is_pickled}, columns(rows))


@queue_app.command()
def cancel(name: QueueName, item_id: ItemId, *, at: ClientOptions) -> None:
    """Cancel a waiting or running item. Fails if the item is done, has failed, or is unknown."""
    with client_of(at) as client:
        queue = _queue(client, name)
        _status(queue, item_id)
        if not queue.cancel(item_id):
            state = _status(queue, item_id).state
            raise CommandFailedError(f"item {item_id!r} was not cancelled: its state is {state}")
    at.answer({"id": item_id, "state": "cancelled"}, [f"cancelled {item_id}"])
