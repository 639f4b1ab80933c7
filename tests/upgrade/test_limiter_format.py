"""One log of a limiter gives the same values in every later version: at cluster version 12 a window of format
1, and at 13 format 2, with its periods and claims."""

import pytest

from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol.commands import CommandKind
from tests.storage.machine_driver import MachineDriver

RECORDED = [
    (10_000, {"rate": 10, "period_ms": 3_600_000, "cost": 3}),
    (11_000, {"rate": 10, "period_ms": 3_600_000, "cost": 8, "waiter": 77, "waited_ms": 1_000}),
    (11_500, {"rate": 10, "period_ms": 3_600_000, "cost": 1}),
    (12_000, {"rate": 2, "period_ms": 1_000, "cost": 1, "slack_ms": 20}),
]


@pytest.mark.parametrize(
    ("version", "value", "state_hash"),
    [
        (12, b"[1,11505,0,3600000,4]", 8178828242436712983),
        (
            13,
            b"[2,[1,12005,0,0,1000,1020,1],[1,10005,0,0,3600000,0,77,0,10005,0,17005,0,8,3600000,3]]",
            7402238789099882482,
        ),
    ],
)
def test_recorded_commands_have_their_recorded_effects(version, value, state_hash):
    driver = MachineDriver(version=version)
    for driver.time_ms, fields in RECORDED:
        request = AdmitRequest(key=b"l", **fields).SerializeToString()
        assert driver.apply_command(CommandKind.ADMIT, request).errors == [0]
    assert (driver.read(RangeRequest(key=b"l")).kvs[0].value, driver.machine.state_hash) == (
        value,
        state_hash,
    )
