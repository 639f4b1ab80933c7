from __future__ import annotations

import pytest

from tests.addons.postgres.serving import serving
from tests.history.model import Model, open_store


@pytest.fixture(scope="package")
def port(tmp_path_factory):
    """Revisions 2 to 5: /a is put twice, and /b is put and deleted."""
    model = Model()
    for changes in ({b"/a": b'{"n": 1}'}, {b"/b": b"\xff\0"}, {b"/a": b'{"n": 2}'}, {b"/b": None}):
        model.change(changes)
    store = open_store(tmp_path_factory.mktemp("postgres"))
    store.append(model.batch(1, model.revision))
    with serving(store) as served:
        yield served
    store.close()


@pytest.fixture
def connection(port):
    with port.connect() as opened:
        yield opened
