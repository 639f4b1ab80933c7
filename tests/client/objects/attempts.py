"""The view `attempts` over the changes that a test has seen, without a history actor."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from pathlib import Path
from typing import Any

from etcray.client import WatchEvent
from tests.history.model import Model, ask, open_store, table_of


def model_of(events: Iterable[WatchEvent]) -> Model:
    """The events are in the order of their revisions, which the model numbers anew."""
    model = Model()
    for _, changes in groupby(events, lambda event: event.revision):
        model.change({one.key: None if one.is_delete else one.kv.value for one in changes})
    return model


def attempts_of(events: Iterable[WatchEvent], directory: Path) -> list[dict[str, Any]]:
    """All rows, in the order in which the attempts began. `directory` is a new folder for the history."""
    model, store = model_of(events), open_store(directory)
    try:
        store.append(model.batch(1, model.revision))
        return table_of(ask(store, "FROM attempts ORDER BY start_revision, due_at, id")).to_pylist()
    finally:
        store.close()
