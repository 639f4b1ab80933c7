from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from etcray_storage.history.store import HistoryStore
from tests.history.model import Model, open_store
from tests.storage.backup import emulators
from tests.storage.backup.locations import STORES, AnyLocation, RemoteLocation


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


@pytest.fixture(scope="package")
def emulator_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], emulators.Emulator]]:
    """Starts each emulator at its first use."""
    kinds = {"s3": emulators.S3, "gcs": emulators.Gcs, "azure": emulators.Azure}
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(kinds[kind]().running(tmp_path_factory.mktemp(kind))))


@pytest.fixture(params=STORES)
def location(
    request: pytest.FixtureRequest, tmp_path: Path, emulator_of: Callable[[str], emulators.Emulator]
) -> Iterator[AnyLocation]:
    if request.param == "directory":
        yield AnyLocation(tmp_path)
    else:
        remote = RemoteLocation(tmp_path, request.param, emulator_of(request.param))
        yield remote
        remote.proxy.close()
