"""Lock holders, format 1: the keys that a client wrote name the same holders in every later version."""

import pytest

from etcray_storage.protocol import lock_holders
from tests.history.model import Model, ask, open_store, rows_of

HOLDER = b'{"etcray_holder":1,"host":"w\\u00f6rker-3","pid":4711}'
GPU = b"/etcray/semaphores/gpu/"
RECORDED = [
    ({b"/locks/report/694d7a1b2c3d4e01": HOLDER}, 0x694D7A1B2C3D4E01),
    ({GPU + b"holders/0": b"1", GPU + b"clients/0": HOLDER}, 0x694D7A1B2C3D4E02),
    ({GPU + b"waiters/17-694d7a1b2c3d4e03-5": HOLDER}, 0x694D7A1B2C3D4E03),
]


def test_a_holder_is_written_as_recorded():
    assert lock_holders.encode("wörker-3", 4711) == HOLDER


@pytest.mark.slow
def test_recorded_keys_name_their_holders(tmp_path):
    model, store = Model(), open_store(tmp_path)
    for changes, lease in RECORDED:
        model.change(changes, lease=lease)
    store.append(model.batch(1, model.revision))
    found = rows_of(ask(store, "SELECT kind, name, outcome, host, pid FROM locks ORDER BY request_revision"))
    store.close()
    assert found == [
        ("lock", "/locks/report", "held", "wörker-3", 4711),
        ("permit", "gpu", "held", "wörker-3", 4711),
        ("permit", "gpu", "waiting", "wörker-3", 4711),
    ]
