"""A log of cluster version 10 with ADD commands gives the same keys and state hash in every later version."""

from etcray_storage.proto.counter_pb2 import AddResponse
from etcray_storage.protocol.commands import CommandKind
from tests.storage.machine_driver import MachineDriver

RECORDED = [
    ("0a016b10541a0172220131", b"1=42"),
    ("0a016b10541a0172220131", b"1=42"),  # resent
    ("0a016b10631a0172220132", b"2=-8"),
    ("0a016b10541a0172220131", b"2=-8"),  # late
    ("0a017210021a0173220131", b""),  # the key holds no integer
]


def test_recorded_additions_have_their_recorded_effects():
    driver = MachineDriver(version=10)
    for request, receipt in RECORDED:
        answer = driver.apply_command(CommandKind(33), bytes.fromhex(request))
        assert (answer.errors[0], AddResponse.FromString(answer.bodies[0]).receipt) == (0, receipt)
    assert (driver.machine.revision, driver.machine.state_hash) == (3, 3060274287679132902)
