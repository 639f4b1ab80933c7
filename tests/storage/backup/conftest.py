from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray_storage.history.store import HistoryStore
from tests.history.model import Model, open_store
from tests.storage.backup.s3 import S3, running


@pytest.fixture
def model() -> Model:
    model = Model()
    model.grow(random.Random(5), 60)
    return model


@pytest.fixture
def store(tmp_path: Path, model: Model) -> Iterator[HistoryStore]:
    """A history with two parts (revisions 2 to 20, 21 to 41) and a tail (42 to 55)."""
    store = open_store(tmp_path / "history")
    for after, through in ((1, 20), (20, 41)):
        store.append(model.batch(after, through))
        store.seal()
    store.append(model.batch(41, 55))
    yield store
    store.close()


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3]:
    with running(tmp_path_factory.mktemp("s3")) as server:
        yield server
