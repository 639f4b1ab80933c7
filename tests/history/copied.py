"""The history of a copy that was down at times, with the true time of each change."""

from __future__ import annotations

from datetime import UTC, datetime

from etcray_storage.mvcc.rows import LATE_AUTHOR, OBSERVED_AUTHOR
from etcray_storage.query.result_types import WARNING
from tests.history.model import Model, ask, open_store, table_of

NOON = datetime(2026, 3, 2, 12, tzinfo=UTC)
NOON_MS = int(NOON.timestamp() * 1000)
MINUTE_MS = 60_000


def at(minute):
    return datetime.fromtimestamp((NOON_MS + minute * MINUTE_MS) / 1000, UTC).isoformat()


def copy_of(directory, changes, outages=(), gap=None):
    """Revision N has `changes[N - 2]`, and is committed N minutes after noon. An outage is a range of
    revisions, which arrive half a minute after the last one. `gap` is a range that the history lacks."""
    model = Model()
    model.time_ms = NOON_MS + MINUTE_MS
    for change in changes:
        model.change(change, pause_ms=MINUTE_MS)
    assert model.revision == len(changes) + 1
    for place, row in enumerate(model.rows):
        model.rows[place] = row._replace(author=OBSERVED_AUTHOR)
        for outage in outages:
            if row.main in outage:
                arrival = NOON_MS + outage[-1] * MINUTE_MS + MINUTE_MS // 2
                model.rows[place] = row._replace(author=LATE_AUTHOR, time_ms=arrival)
    store = open_store(directory)
    if gap is not None:
        if gap[0] > 2:
            store.append(model.batch(1, gap[0] - 1))
        base = store.begin_base(gap.stop)
        base.add(model.compacted(gap.stop))
        base.finish()
    middle = (store.position + model.revision) // 2
    store.append(model.batch(store.position, middle))
    store.seal()
    store.append(model.batch(middle, model.revision))
    return store


def warning_of(store, sql, *parameters, **options):
    return table_of(ask(store, sql, *parameters, **options)).schema.metadata[WARNING].decode()
