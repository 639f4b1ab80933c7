"""`raft_commands()`: real members, the history service and its sandbox, in one process."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterator
from types import SimpleNamespace

import msgspec
import pyarrow as pa
import pytest

from etcray.history import member_logs
from etcray.member import outcome_ring
from etcray.member.outcome_ring import OutcomeRing
from etcray.protocol.methods import Kind
from etcray.raft.ready import SoftState
from etcray_storage.machine.machine import StateMachine
from etcray_storage.machine.outcomes import decode_outcomes
from etcray_storage.proto.counter_pb2 import AddRequest
from etcray_storage.proto.limiter_pb2 import AdmitRequest
from etcray_storage.proto.rpc_pb2 import (
    AuthUserAddRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from etcray_storage.protocol import versions
from etcray_storage.protocol.commands import (
    Batch,
    CommandKind,
    LeaseExpiry,
    Payload,
    SourceChange,
    SourceChanges,
    command_by,
)
from etcray_storage.protocol.own_keys import receipt_key
from etcray_storage.protocol.types import Entry, EntryKind
from etcray_storage.query.execution.log_commands import command_rows
from etcray_storage.query.result_types import WARNING
from tests.history.local_history import ask_sql, rows_from, serving_history
from tests.member.local_cluster import STEADY, LocalCluster, put_batch

encode = msgspec.msgpack.encode
SECRET = b"needle"
LEASES = (1, 2, 3)


def draw(generator: random.Random) -> tuple[str, bytes | None, int, bytes]:
    """The operation and the key that its row must show, and a command's kind and request."""
    key, other = (b"/k/%d" % number for number in generator.sample(range(8), 2))
    lease = generator.choice(LEASES)
    put = PutRequest(key=key, value=SECRET)
    leased = PutRequest(key=key, value=SECRET, lease=lease)
    is_new = [Compare(key=key, target=Compare.VERSION, version=0)]
    both = [RequestOp(request_put=put), RequestOp(request_delete_range=DeleteRangeRequest(key=other))]
    nested = [RequestOp(request_txn=TxnRequest(success=both[:1]))]
    receipt = receipt_key(b"/count", 9, generator.randrange(4))
    add = AddRequest(key=b"/count", amount=1, receipt_key=receipt, sequence=b"%d" % generator.randrange(3))
    admit = AdmitRequest(key=b"/limit", rate=3, period_ms=3_600_000, cost=1)
    operation, shown, kind, request = generator.choice(
        [
            ("put", key, CommandKind.PUT, put),
            *[("put", key, CommandKind.PUT, leased)] * 3,
            ("delete_range", key, CommandKind.DELETE_RANGE, DeleteRangeRequest(key=key)),
            ("delete_range", key, CommandKind.DELETE_RANGE, DeleteRangeRequest(key=key, range_end=b"/k/3")),
            ("txn", key, CommandKind.TXN, TxnRequest(compare=is_new, success=both[:1])),
            ("txn", key, CommandKind.TXN, TxnRequest(compare=is_new, failure=nested)),
            ("txn", None, CommandKind.TXN, TxnRequest(success=both)),
            *[("lease_grant", None, CommandKind.LEASE_GRANT, LeaseGrantRequest(ID=lease, TTL=3_600))] * 3,
            ("lease_revoke", None, CommandKind.LEASE_REVOKE, LeaseRevokeRequest(ID=lease)),
            ("counter_add", b"/count", CommandKind.ADD, add),
            ("limiter_admit", b"/limit", CommandKind.ADMIT, admit),
            ("user_add", None, CommandKind.USER_ADD, AuthUserAddRequest(name="u", hashedPassword="needle")),
        ]
    )
    command = kind, request.SerializeToString()
    return (
        operation,
        shown,
        *(command_by(("ann", 0, 0, 0), *command) if generator.random() < 0.3 else command),
    )


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    directory = tmp_path_factory.mktemp("raft-commands")
    with (
        pytest.MonkeyPatch.context() as patch,
        LocalCluster(directory, timing=STEADY) as cluster,
        serving_history(cluster, directory / "history") as service,
    ):
        patch.setattr(member_logs, "CATCH_UP_SECONDS", 30)
        cluster.open_session(1)
        yield SimpleNamespace(cluster=cluster, service=service)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 3])
def test_every_revision_is_joined_to_the_command_and_the_leader_that_made_it(served, seed: int) -> None:
    cluster, generator = served.cluster, random.Random(seed)
    cluster.open_session(seed)
    start = cluster.leader().status()
    sent, leaders = [], {}
    for sequence in range(1, 41):
        if sequence == 20:
            cluster.change_leader()
        commands = [draw(generator) for _ in range(generator.randrange(1, 9))]
        _, _, kinds, requests = zip(*commands, strict=True)
        for _ in range(generator.choice([1, 1, 2])):
            answer = cluster.propose(Batch(seed, sequence, sequence - 1, bytes(kinds), list(requests))).answer
        sent += zip(commands, answer.revisions, answer.errors, strict=True)
        status = cluster.leader().status()
        leaders[status.term] = status.name
        if sequence % 8 == 0:
            expiry = encode(LeaseExpiry(list(LEASES), status.applied_index))
            cluster.propose(Batch(0, sequence, 0, bytes([CommandKind.LEASE_EXPIRE]), [expiry]))

    changed = defaultdict(list)
    for revision, key in rows_from(served.service, "SELECT mod_revision, key FROM history"):
        changed[revision].append(key)
    columns = "operation, key, range_end, revision, outcome, term, leader"
    sql = f"SELECT {columns} FROM raft_commands(?, ?) ORDER BY index, position, revision"
    rows = rows_from(served.service, sql, parameters=[status.name, start.last_index + 1])
    revisions = [row[3] for row in rows if row[3]]
    assert revisions == sorted(revision for revision in changed if revision > start.revision)
    for operation, key, range_end, revision, _, term, leader in rows:
        assert leader == leaders[term]
        if key and revision:
            assert all(key <= one < (range_end or key + b"\0") for one in changed[revision]), operation
    expired = [row[3] for row in rows if row[0] == "lease_expire" and row[3]]
    expected, known = [], {*range(start.revision + 1), *expired}
    for (operation, key, _, _), revision, error in sent:
        expected.append(
            (operation, key, None if revision in known else revision, "refused" if error else "applied")
        )
        known.add(revision)
    operations = {one[0] for one in expected}
    first_copies = [row for row in rows if row[0] in operations and row[4] != "retry"]
    assert [(row[0], row[1], row[3], row[4]) for row in first_copies] == expected
    assert expired
    assert {row[3] for row in rows if row[4] == "retry"} == {None}
    assert "needle" not in repr(rows_from(served.service, "FROM raft_commands('m1')"))
    same = "SELECT * EXCLUDE leader FROM raft_commands('{}') WHERE revision > 0 ORDER BY revision"
    assert rows_from(served.service, same.format("m1")) == rows_from(served.service, same.format("m2"))


@pytest.mark.slow
def test_a_member_of_the_release_shows_commands_without_outcomes(served, monkeypatch) -> None:
    served.cluster.put(1, 1, b"old", b"1")
    member = next(one for one in served.cluster.board.members.values() if one.spec.name == "m1")
    calls = member._server._service.calls
    current = calls[Kind.LOG_ENTRIES]

    def as_released(request: bytes) -> object:
        return current(encode(msgspec.msgpack.decode(request) | {"with_outcomes": False}))

    monkeypatch.setitem(calls, Kind.LOG_ENTRIES, as_released)
    sql = """SELECT operation, revision, outcome, leader, octet_length(payload) = size
        FROM raft_commands('m1') JOIN raft_log('m1') USING (index) WHERE key_text = 'old'"""
    assert rows_from(served.service, sql) == [("put", None, None, None, True)]


@pytest.mark.slow
def test_a_result_warns_of_the_entries_whose_revisions_a_restart_has_lost(served) -> None:
    cluster = served.cluster
    cluster.open_session(9)
    cluster.put(9, 1, b"before", b"1")
    leader = cluster.leader().spec
    other = next(one for one in cluster.spec.members if one.id != leader.id)
    cluster.wait_until_equal()
    cluster.stop(other.id)
    cluster.start(other.id)
    cluster.introduce()
    cluster.put(9, 2, b"after", b"1")

    def warning(call: str) -> str:
        reply = ask_sql(served.service, f"SELECT index FROM {call}")
        return str(pa.ipc.open_stream(reply.arrow).schema.metadata[WARNING].decode())

    lost = f"SELECT min(index), max(index) FROM raft_commands('{other.name}') WHERE outcome IS NULL"
    ((first, last),) = rows_from(served.service, lost)
    assert f"for the entries {first} to {last}," in warning(f"raft_commands('{other.name}')")
    assert not warning(f"raft_commands('{other.name}', {last + 1})")
    assert not warning(f"raft_log('{other.name}')")
    assert not warning(f"raft_commands('{leader.name}', {last})")


@pytest.mark.slow
def test_only_root_may_read_commands(served) -> None:
    reply = ask_sql(served.service, "FROM raft_commands('m1')", readable=[(b"\0", b"")])
    assert (reply.error_code, "role root" in reply.error_message) == ("refused", True)
    assert "raft_commands('member2')" in ask_sql(served.service, "FROM raft_commands()").error_message


def apply(machine: StateMachine, *batches: Batch | bytes) -> bytes:
    data = encode(Payload(1, [one if isinstance(one, bytes) else encode(one) for one in batches]))
    machine.apply(Entry(index=machine.applied_index + 1, term=1, kind=EntryKind.COMMANDS, data=data))
    return data


def shown(machine: StateMachine, *batches: Batch | bytes) -> list[tuple]:
    rows = command_rows(apply(machine, *batches), decode_outcomes(machine.outcomes))
    return [(row.position, row.key, row.revision, row.outcome) for row in rows]


def own(kind: CommandKind, request: object) -> Batch:
    return Batch(0, 1, 0, bytes([kind]), [encode(request)])


def test_copies_and_damaged_batches_in_one_entry_make_no_revision() -> None:
    machine, batch = StateMachine(None, []), put_batch(1, 1, {b"a": b""})
    uneven = Batch(1, 3, 0, bytes([CommandKind.PUT] * 2), batch.requests)
    rows = shown(
        machine, batch, Batch(1, 0, 0, b"", []), b"?", batch, batch, uneven, put_batch(1, 2, {b"b": b""})
    )
    assert [row[2:] for row in rows] == [
        (None, "refused"),
        (2, "applied"),
        (None, "retry"),
        (None, None),
        (3, "applied"),
    ]


def test_a_command_has_a_row_for_each_of_its_revisions() -> None:
    machine = StateMachine(None, [])
    apply(machine, own(CommandKind.CLUSTER_VERSION, versions.NEWEST))
    for lease in LEASES:
        requests = LeaseGrantRequest(ID=lease, TTL=60), PutRequest(key=b"%d" % lease, lease=lease)
        kinds = bytes([CommandKind.LEASE_GRANT, CommandKind.PUT])
        apply(machine, Batch(0, 1, 0, kinds, [one.SerializeToString() for one in requests]))
    expiry = own(CommandKind.LEASE_EXPIRE, LeaseExpiry([1, 9, 3], 99))
    assert shown(machine, expiry) == [(0, None, 5, "applied"), (0, None, 6, "applied")]
    changes = [SourceChange(revision, b"k", SECRET, revision, 1, 0) for revision in (10, 1 << 40)]
    copied = own(CommandKind.SOURCE_CHANGES, SourceChanges(after=6, changes=changes))
    assert [row[2] for row in shown(machine, copied, copied)] == [10, 1 << 40, None]


@pytest.mark.parametrize("seed", range(3))
def test_any_bytes_are_decoded(seed: int) -> None:
    generator, machine = random.Random(seed), StateMachine(None, [])
    apply(machine, Batch(1, 0, 0, b"", []))
    for sequence in range(1, 200):
        *_, kind, request = draw(generator)
        damaged = bytes(generator.randrange(256) if generator.random() < 0.1 else byte for byte in request)
        batch = Batch(1, sequence, sequence - 1, bytes([generator.choice([kind, 99])]), [damaged])
        before = machine.revision
        ((_, _, revision, _),) = shown(machine, batch)
        assert revision == (machine.revision if machine.revision > before else None)
        assert command_rows(damaged, None) == []


def test_outcomes_are_bounded_and_belong_to_one_term(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outcome_ring, "OUTCOME_BYTES_MAX", 1_000)
    machine = StateMachine(None, [])
    ring, state = OutcomeRing(machine), SoftState(role=None, leader=0, term=1)
    for log_base, kept in [*[(0, None)] * 8, (0, [6, 7, 8, 9]), (8, [9, 10])]:
        apply(machine)
        ring.add(machine, state, log_base)
        assert kept in (None, list(ring.of([(index, 1) for index in range(20)])))
    assert ring.of([(10, 2)]) == {}
