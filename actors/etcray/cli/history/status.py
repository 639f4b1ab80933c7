"""`etcray history status`: what the history of a running cluster holds."""

from __future__ import annotations

from collections.abc import Iterator

from etcray.cli.cluster.screen import backups_of, history_cells, history_lines, retention_of, state_of
from etcray.cli.options import Running
from etcray.errors import CommandFailedError
from etcray.protocol.status import HistoryReport, as_json
from etcray_storage.history.rows import Gap, merged


def status(at: Running) -> None:
    """Raises ClusterNotFoundError, or CommandFailedError if the cluster keeps no history."""
    with at.connected() as cluster:
        report = cluster.status()
    if report.history is None:
        raise CommandFailedError(f"cluster {at.name} keeps no history: it was started with --no-history")
    told = as_json(report)
    others = {"standbys": told["history_standbys"], "lost": told["lost_histories"]}
    copies = history_lines(report) if report.history_standbys or report.lost_histories else []
    at.answer(told["history"] | others, [*_lines(report.history), *copies])


def _lines(history: HistoryReport) -> Iterator[str]:
    _, held, behind, _ = history_cells(history)
    yield f"revisions {history.first_revision} to {history.revision}, {history.rows} rows, {held} on disk"
    if gaps := merged(map(Gap._make, (*history.gaps, *history.imports))):
        yield f"lacks revisions {', '.join(f'{first} to {last}' for first, last in gaps)}"
    yield f"{retention_of(history)}; `etcray up --history-retention-...` changes that"
    if history.redact:
        yield f"keeps no values under {', '.join(history.redact)} (--history-redact)"
    yield f"{behind} {history.source}".rstrip() + f", pid {history.process_id or '-'}, {state_of(history)}"
    yield from filter(None, (history.follow and history.follow.text, backups_of(history), history.note))
