"""A log of cluster version 11 gives the same keys and state hash in every later version: deadlines 1, and
windows 1 of limiters."""

from etcray_storage.proto.rpc_pb2 import RangeRequest
from etcray_storage.protocol.commands import CommandKind
from tests.storage.machine_driver import MachineDriver

RECORDED = [
    (10000, 1, "0a016118e48080808080f0c19101"),
    (10000, 1, "0a016218a8c680808080f0c19101"),
    (10010, 35, "0a016310021a0172220131308827"),
    (10020, 33, "0a016310021a0172220132"),
    (10030, 36, "0a016c100318f02e2002"),
    (10040, 36, "0a016c100318f02e2002"),
    (10050, 36, "0a016c100318f02e200228a8463007"),
    (11000, 34, ""),
]


def test_recorded_commands_have_their_recorded_effects():
    driver = MachineDriver(version=11)
    for time_ms, kind, request in RECORDED:
        driver.time_ms = time_ms
        assert driver.apply_command(CommandKind(kind), bytes.fromhex(request)).errors == [0]
    found = driver.read(RangeRequest(key=b"\0", range_end=b"\0")).kvs
    assert [(pair.key, pair.value, pair.lease) for pair in found] == [
        (b"b", b"", -7961291017842308547),
        (b"c", b"2", -7961291017842312537),
        (b"l", b"[1,10055,5980,11987,2]", -7961291017842305510),
        (b"r", b"2=2", 0),
    ]
    assert driver.machine.state_hash == 1885243211629113467
