"""The commands below `etcray queue`, for the queues that Python programs create with `Client.queue`."""

from __future__ import annotations

import json
from dataclasses import asdict
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any, Final, cast

import typer

from etcray.cli.client_options import ClientOptions
from etcray.cli.option_classes import Commands
from etcray.errors import CommandFailedError, OptionsError

if TYPE_CHECKING:
    from etcray.client import Client, ItemStatus, Queue, QueueStats
    from etcray.client.objects.queue_items import Item
    from etcray.client.objects.queue_listing import Place

CELL_CHARACTERS_MAX: Final = 60

QueueName = Annotated[str, typer.Argument(metavar="NAME", help="Name of the queue.", show_default=False)]
ItemId = Annotated[str, typer.Argument(metavar="ID", help="The id that `put` returned.", show_default=False)]

app = Commands()
queue_app = Commands(
    help="Inspect work queues, cancel items, and retry or delete dead letters.", no_args_is_help=True
)
app.add_typer(queue_app, name="queue")


def _queue(client: Client, name: str) -> Queue[object]:
    if not name:
        raise OptionsError("the name of a queue cannot be empty")
    queue: Queue[object] = client.queue(name)
    if not client.get_prefix(queue._layout.prefix, count_only=True).count:
        typer.echo(f"the queue {name!r} is empty or does not exist: `etcray queue ls` lists all", err=True)
    return queue


def _dead_letters(queue: Queue[object], ids: list[str] | None, verb: str) -> list[str]:
    """The ids without repetitions. Raises CommandFailedError unless all are those of dead letters."""
    wanted = list(dict.fromkeys(ids or ()))
    for item_id in wanted:
        if (state := _inspect(queue, item_id)[0].state) != "failed":
            raise CommandFailedError(f"nothing was {verb}: item {item_id!r} is {state}, not a dead letter")
    return wanted


def client_of(at: ClientOptions) -> Client:
    """A client whose retries end within --command-timeout."""
    client = at.client()
    client._objects.retry_seconds = client.timeout / 2
    return client


def _line(text: str) -> str:
    """Users' text, which can neither control a terminal nor pass for another row."""
    from etcray.support.terminal import harmless

    return harmless(text.replace("\n", "\\n"))


def _cell(text: str) -> str:
    short = " ".join(text.split())
    return _line(short if len(short) <= CELL_CHARACTERS_MAX else short[: CELL_CHARACTERS_MAX - 1] + "…")


def _table(queues: list[QueueStats]) -> list[str]:
    from etcray.cli.output import columns

    def age(seconds: float | None) -> str:
        return "-" if seconds is None else f"{seconds:.1f}s"

    rows = [
        [
            _line(one.name),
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
    from etcray.client.generated.object_base import run
    from etcray.client.objects import queue_calls

    with client_of(at) as client:
        queues = run(client, queue_calls.stats_of_all(client._objects))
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
        rows = [[_line(one.id), str(one.attempts), _line(" ".join(one.error.split()))] for one in letters]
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
    """Give dead letters a new set of attempts. Retries nothing if one of the IDs is not a dead letter."""
    with client_of(at) as client:
        queue = _queue(client, name)
        count = queue.retry_dead(_dead_letters(queue, ids, "retried") or None)
    at.answer({"name": name, "retried": count}, [f"retried {count} dead letter{'' if count == 1 else 's'}"])


@queue_app.command(name="delete-dead")
def delete_dead(
    name: QueueName,
    ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID]...", help="Dead letters to delete.", show_default=False),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="Delete all dead letters of the queue.")] = False,
    *,
    at: ClientOptions,
) -> None:
    """Delete dead letters, which frees their ids. Deletes nothing if one of the IDs is not a dead letter."""
    if bool(ids) == every:
        raise OptionsError("give either the IDs of dead letters, or --all")
    with client_of(at) as client:
        queue = _queue(client, name)
        wanted = _dead_letters(queue, ids, "deleted")
        count = len(wanted) or queue.stats().dead
        queue.delete_dead(wanted or None)
    at.answer({"name": name, "deleted": count}, [f"deleted {count} dead letter{'' if count == 1 else 's'}"])


@queue_app.command(name="discard-all")
def discard_all(name: QueueName, *, at: ClientOptions) -> None:
    """Delete the records of all items that are done or cancelled, which frees their results and ids."""
    with client_of(at) as client:
        _queue(client, name).discard_all()
    at.answer({"name": name}, ["discarded the records of the items that are done or cancelled"])


def _content(item: Item | None, field: str) -> tuple[dict[str, Any], str]:
    """A value or a result, as fields of JSON and as text. A pickle is never loaded."""
    from etcray.client import CodecError

    is_pickled = bool(item and item.pickle)
    try:
        value = None if item is None or is_pickled else item.decoded("json", b"")
        text = "(a pickle)" if is_pickled else json.dumps(value, ensure_ascii=False)
    except CodecError:
        value, text = None, "(unreadable)"
    return {field: value, f"is_{field}_pickled": is_pickled}, text


def _time(seconds: float | None) -> str:
    return datetime.fromtimestamp(seconds or 0, UTC).isoformat(timespec="milliseconds")


@queue_app.command()
def items(
    name: QueueName,
    state: Annotated[
        str, typer.Argument(metavar="STATE", help="ready, delayed, active or dead.", show_default=False)
    ],
    limit: Annotated[int, typer.Option("--limit", help="Show at most this many items, up to 1000.")] = 20,
    after: Annotated[
        str | None, typer.Option("--after", metavar="CURSOR", help="Continue where an earlier page ended.")
    ] = None,
    *,
    at: ClientOptions,
) -> None:
    """List the items in one state. --json adds tracebacks, and has whole values and errors."""
    from etcray.cli.output import columns

    with client_of(at) as client:
        try:
            page = _queue(client, name).items(cast("Place", state), limit, after=after)
        except ValueError as error:
            raise OptionsError(str(error)) from error
    listed, rows = [], [["ID", "ATTEMPTS", "DUE AT", "VALUE", "ERROR"]]
    for one in page.items:
        (value, text), due_at = _content(one._item, "value"), _time(one.due_at)
        fields = {"id": one.id, "attempts": one.attempts, "error": one.error, "traceback": one.traceback}
        listed.append({**fields, "due_at": due_at, **value})
        rows.append([_line(one.id), str(one.attempts), due_at, _cell(text), _cell(one.error)])
    more = [] if page.next is None else ["", f"more with --after {page.next}"]
    at.answer({"items": listed, "next": page.next}, [*columns(rows), *more])


def _inspect(queue: Queue[object], item_id: str) -> tuple[ItemStatus, Item | None]:
    """Of a known item. Nothing is decoded, because it may be a pickle."""
    from etcray.client.objects import queue_status

    try:
        found, item = queue._run(queue_status.inspect(queue._context, queue._layout, item_id))
    except ValueError as error:
        raise OptionsError(str(error)) from error
    if found.state == "unknown":
        raise CommandFailedError(
            f"queue {queue.name!r} has no item {item_id!r}: it was never put, or has ended and has no record"
        )
    return found, item


@queue_app.command()
def show(name: QueueName, item_id: ItemId, *, at: ClientOptions) -> None:
    """Show one item's state, attempts, value or result, last error and traceback. Pickles are not shown."""
    from etcray.cli.output import columns

    with client_of(at) as client:
        found, item = _inspect(_queue(client, name), item_id)
    (value, value_text), (result, result_text) = _content(item, "value"), _content(found.result, "result")
    due_at, traceback = _time(found.due_at), item.traceback if item else ""
    rows = [["id", found.id], ["state", found.state], ["attempts", str(found.attempts)], ["due at", due_at]]
    if item is not None:
        rows.append(["value", value_text])
    if found.error:
        rows.append(["last error", " ".join(found.error.split())])
    if found.state == "done":
        rows.append(["result", result_text])
    lines = columns([[label, _line(text)] for label, text in rows])
    if traceback:
        lines += ["", *(f"  {_line(line)}" for line in traceback.splitlines())]
    fields = {"id": found.id, "state": found.state, "attempts": found.attempts, "error": found.error}
    at.answer({**fields, "traceback": traceback, "due_at": due_at, **value, **result}, lines)


@queue_app.command()
def cancel(name: QueueName, item_id: ItemId, *, at: ClientOptions) -> None:
    """Cancel a waiting or running item. Fails if the item is done, has failed, or is unknown."""
    with client_of(at) as client:
        queue = _queue(client, name)
        _inspect(queue, item_id)
        if not queue.cancel(item_id):
            state = _inspect(queue, item_id)[0].state
            raise CommandFailedError(f"item {item_id!r} was not cancelled: its state is {state}")
    at.answer({"id": item_id, "state": "cancelled"}, [f"cancelled {item_id}"])
