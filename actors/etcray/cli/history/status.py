"""`etcray history status`: what the history of a running cluster holds."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from etcray.cli.cluster import shortcut
from etcray.cli.cluster.screen import backups_of, history_cells, history_lines, retention_of, state_of
from etcray.cli.options import Running
from etcray.client import Client
from etcray.errors import CommandFailedError
from etcray.protocol.history import SILENT_SECONDS, SpaceReply, decode_space_reply
from etcray.protocol.spec import history_actor_name
from etcray.protocol.status import ClusterStatus, HistoryReport, as_json
from etcray.runtime import ray_runtime
from etcray.support.quantities import show_size
from etcray.support.release import VERSION
from etcray_storage.history.rows import Gap, merged

SPACE_SECONDS: Final = 10.0


def status(at: Running) -> None:
    """Raises ClusterNotFoundError, or CommandFailedError if the cluster keeps no history."""
    report, space = shortcut.ask(at, _through_gateway) or _through_ray(at)
    if report.history is None:
        raise CommandFailedError(f"cluster {report.name} keeps no history: it was started with --no-history")
    told = as_json(report)
    others = {"standbys": told["history_standbys"], "lost": told["lost_histories"]}
    copies = history_lines(report) if report.history_standbys or report.lost_histories else []
    prefixes = {"prefixes": None if space.problem else msgspec.to_builtins(space.prefixes)}
    at.answer(told["history"] | others | prefixes, [*_lines(report.history), *copies, *_space_lines(space)])


def _through_gateway(report: ClusterStatus, client: Client) -> tuple[ClusterStatus, SpaceReply]:
    if problem := _why_not_asked(report.history):
        return report, SpaceReply(problem=problem)
    answer = shortcut.get(client, "/cluster/history-space", SPACE_SECONDS)
    return report, msgspec.json.decode(answer, type=SpaceReply)


def _through_ray(at: Running) -> tuple[ClusterStatus, SpaceReply]:
    with at.connected() as cluster:
        report = cluster.status()
        if problem := _why_not_asked(report.history):
            return report, SpaceReply(problem=problem)
        assert report.history is not None
        name = report.history.name
        actor = ray_runtime.find_actor(history_actor_name(at.name, name))
        asked = {} if actor is None else {name: actor.space.remote()}
        answer = ray_runtime.outcomes(asked, SPACE_SECONDS).get(name)
    if not isinstance(answer, bytes):
        return report, SpaceReply(problem="the history did not answer")
    return report, decode_space_reply(answer)


def _why_not_asked(history: HistoryReport | None) -> str:
    """An actor of another version is not asked for its space, because it may lack the method."""
    if history is None or history.phase != "serving" or history.silent_seconds >= SILENT_SECONDS:
        return "the history is not running"
    if history.version != VERSION:
        return "the history runs another version of etcray than this command"
    return ""


def _space_lines(space: SpaceReply) -> Iterator[str]:
    if space.problem:
        yield f"space by prefix is not known: {space.problem}"
    if total := sum(one.bytes for one in space.prefixes):
        yield "space by prefix, estimated; `etcray config set history-retention-prefix=PREFIX=AGE` limits it"
        for one in space.prefixes:
            yield f"{show_size(one.bytes):>12} {one.bytes / total:>4.0%}  {one.prefix or 'other keys'}"


def _lines(history: HistoryReport) -> Iterator[str]:
    _, held, behind, _ = history_cells(history)
    yield f"revisions {history.first_revision} to {history.revision}, {history.rows} rows, {held} on disk"
    if gaps := merged(map(Gap._make, (*history.gaps, *history.imports))):
        yield f"lacks revisions {', '.join(f'{first} to {last}' for first, last in gaps)}"
    yield f"{retention_of(history)}; `etcray config set history-retention-...` changes that"
    if history.redact:
        yield f"keeps no values under {', '.join(history.redact)} (--history-redact)"
    yield f"{behind} {history.source}".rstrip() + f", pid {history.process_id or '-'}, {state_of(history)}"
    yield from filter(None, (history.follow and history.follow.text, backups_of(history), history.note))
