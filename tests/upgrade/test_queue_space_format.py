"""Logs with quotas and queues give the same errors and state hash in every later version: one of cluster
version 11, as 0.3 applied it, and one of 12, which has the rule of `queue_space`."""

import pytest

from tests.storage.machine_driver import MachineDriver

AT_11 = [
    (29, "919192c4032f702f09", 0),
    (1, "0a1a2f6574637261792f7175657565732f612f72656164792f312b34120178", 0),
    (1, "0a182f6574637261792f7175657565732f612f72656164792f32120178", 0),
    (1, "0a182f6574637261792f7175657565732f612f72656164792f33120178", 0),
    (15, "920bc3", 0),
    (6, "08091001", 11),
    (
        3,
        (
            "121c1a1a0a182f6574637261792f7175657565732f612f72656164792f32121e121c0a172f657463"
            "7261792f7175657565732f612f646561642f32120178"
        ),
        11,
    ),
    (15, "920bc3", 0),
    (
        3,
        (
            "121b1a190a172f6574637261792f7175657565732f612f646561642f32121f121d0a182f65746372"
            "61792f7175657565732f612f72656164792f32120178"
        ),
        11,
    ),
]
AT_12 = [
    (29, "929192c4032f702f09cd0fa0", 0),
    (1, "0a1a2f6574637261792f7175657565732f612f72656164792f312b34120178", 0),
    (1, "0a182f6574637261792f7175657565732f612f72656164792f32120178", 0),
    (1, "0a182f6574637261792f7175657565732f612f72656164792f33120178", 72),
    (15, "930bc3c3", 0),
    (6, "08091001", 0),
    (
        3,
        (
            "121c1a1a0a182f6574637261792f7175657565732f612f72656164792f32121e121c0a172f657463"
            "7261792f7175657565732f612f646561642f32120178"
        ),
        0,
    ),
    (15, "920bc3", 0),
    (
        3,
        (
            "121b1a190a172f6574637261792f7175657565732f612f646561642f32121f121d0a182f65746372"
            "61792f7175657565732f612f72656164792f32120178"
        ),
        11,
    ),
]


@pytest.mark.parametrize(
    ("version", "recorded", "state_hash"), [(11, AT_11, 19293275232442896), (12, AT_12, 2570542041478704197)]
)
def test_recorded_commands_have_their_recorded_effects(version, recorded, state_hash):
    driver = MachineDriver(version=version)
    for kind, request, error in recorded:
        assert driver.apply_command(kind, bytes.fromhex(request)).errors == [error]
    assert driver.machine.state_hash == state_hash
