"""What an etcd of any release has stored is what a member starts with."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from etcray_bench.etcd import EtcdCluster
from etcray_storage.bbolt import buckets
from etcray_storage.bbolt.restore import restore
from etcray_storage.bbolt.save import write_database
from etcray_storage.bbolt.writer import Writer
from etcray_storage.errors import ForeignFileError
from etcray_storage.machine.members import ListedMember
from etcray_storage.proto import auth_pb2
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.proto.kv_pb2 import KeyValue
from etcray_storage.protocol.commands import (
    OWN,
    SECRET_BYTES,
    Readable,
    ReadKind,
    decode_credentials,
    decode_readable,
    read_by,
)
from etcray_storage.protocol.types import MemberId
from tests.storage.bbolt.etcd_files import Tool, each_tool
from tests.storage.bbolt.states import Endpoint, State, Stored, live, state_of

pytestmark = pytest.mark.slow

MEMBERS = [
    ListedMember(MemberId(number), f"member{number}", (f"ray://x/{number}",), ()) for number in (1, 2, 3)
]


@contextmanager
def restored(file: Path, directory: Path) -> Iterator[Stored]:
    directory.mkdir()
    restore(file, directory, MEMBERS, 1_000)
    with Stored(directory, MEMBERS[:1]) as stored:
        assert stored.machine.membership.voters == (1, 2, 3)
        yield stored


def raise_alarm(store: Endpoint) -> None:
    request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=77, alarm=rpc.NOSPACE)
    store.call("Maintenance/Alarm", request)


@each_tool()
def test_snapshots_and_databases_of_every_release(tmp_path: Path, tool: Tool) -> None:
    """The same keys at every revision, the same leases, the same alarms; and what is written from there is
    restored by the same release again."""
    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        live(store, random.Random(tool.version), 300)
        raise_alarm(store)
        expected = state_of(store)
        store.save(tmp_path / "snapshot.db")
        database = tmp_path / "etcd" / "member0" / "member" / "snap" / "db"
        with pytest.raises(ForeignFileError, match="a running etcd is using it"):
            restore(database, tmp_path, MEMBERS, 1_000)
    assert len(expected.pairs) < expected.revision, "nothing was compacted"
    for number, file in enumerate((tmp_path / "snapshot.db", database)):
        with restored(file, tmp_path / f"tables{number}") as stored:
            assert state_of(stored) == expected
            exported = stored.tables.export_snapshot(tmp_path / f"exported{number}")
        write_database(exported, MEMBERS[:1])
        assert_restores(tool, exported.with_name("db"), tmp_path / f"again{number}", expected)


def assert_restores(tool: Tool, file: Path, directory: Path, expected: State) -> None:
    status = tool.status(file)
    assert status["revision"] == expected.revision
    tool.restore(file, directory / "member0", "--skip-hash-check")
    with EtcdCluster(directory, members=1, binary=tool.etcd) as etcd, Endpoint(etcd.endpoints[0]) as store:
        assert state_of(store) == expected
        # bbolt joins pages when keys go: it has to find them as it would have made them.
        store.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        store.call("KV/Compact", rpc.CompactionRequest(revision=expected.revision + 1, physical=True))
        store.call("Maintenance/Defragment", rpc.DefragmentRequest())
        assert state_of(store, 0).pairs == {expected.revision + 1: []}


@each_tool()
def test_a_bumped_revision_counts(tmp_path: Path, tool: Tool) -> None:
    """`etcdutl snapshot restore --bump-revision` leaves an entry without a key, and everything compacted."""
    if tool.version < "3.6":
        pytest.skip("this release cannot bump revisions")
    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        store.put(b"a", b"1")
        store.save(tmp_path / "snapshot.db")
    options = ("--bump-revision=1000000", "--mark-compacted")
    tool.restore(tmp_path / "snapshot.db", tmp_path / "bumped" / "member0", *options)
    database = tmp_path / "bumped" / "member0" / "member" / "snap" / "db"
    with restored(database, tmp_path / "tables") as stored:
        state = state_of(stored)
    assert state.revision == 1_000_002
    assert state.pairs == {1_000_002: [(b"a", 2, 2, 1, b"1", 0)]}


# --- files that no etcd would write so easily --------------------------------------------------


def pair(key: bytes, main: int, sub: int = 0, **fields: int) -> tuple[bytes, bytes]:
    numbers = {"create_revision": main, "mod_revision": main, "version": 1, **fields}
    return buckets.revision_key(main, sub), KeyValue(key=key, value=b"v", **numbers).SerializeToString()


def tombstone(key: bytes, main: int, sub: int = 0) -> tuple[bytes, bytes]:
    return buckets.revision_key(main, sub, True), buckets.tombstone_value(key)


def write(path: Path, content: dict[bytes, list[tuple[bytes, bytes]]]) -> Path:
    with path.open("wb") as file:
        writer = Writer(file)
        for name, pairs in content.items():
            writer.add_bucket(name, sorted(pairs))
        writer.finish()
    return path


def refusal(tmp_path: Path, content: dict[bytes, list[tuple[bytes, bytes]]]) -> str:
    directory = tmp_path / "refused"
    directory.mkdir(exist_ok=True)
    with pytest.raises(ForeignFileError) as refused:
        restore(write(tmp_path / "db", content), directory, MEMBERS, 1_000)
    assert list(directory.iterdir()) == []
    return str(refused.value)


def test_a_key_that_changes_twice_in_a_revision_is_what_it_became(tmp_path: Path) -> None:
    """Two shapes of transactions slip through etcd's check."""
    keys = [
        pair(b"a", 2),
        pair(b"a", 3, 0, create_revision=2, version=2),
        pair(b"b", 3, 1),
        tombstone(b"a", 3, 2),
        pair(b"c", 4, 0),
        tombstone(b"c", 4, 1),
        pair(b"c", 4, 2),
    ]
    with restored(write(tmp_path / "db", {b"key": keys, b"meta": []}), tmp_path / "tables") as stored:
        state = state_of(stored)
        with stored.tables.reading() as engine:
            rows = engine.query("SELECT main, key FROM revisions ORDER BY ALL")
    assert rows == [(2, b"a"), (3, b"a"), (3, b"b"), (4, b"c")]
    b, c = (b"b", 3, 3, 1, b"v", 0), (b"c", 4, 4, 1, b"v", 0)
    assert state.pairs == {1: [], 2: [(b"a", 2, 2, 1, b"v", 0)], 3: [b], 4: [b, c]}


def test_a_store_without_keys(tmp_path: Path) -> None:
    with restored(write(tmp_path / "db", {b"key": [], b"meta": []}), tmp_path / "tables") as stored:
        assert state_of(stored) == State(1, {1: []}, {}, [])


def test_a_key_stays_whose_lease_is_gone(tmp_path: Path) -> None:
    keys = [pair(b"a", 2, lease=5), pair(b"b", 3, lease=6), tombstone(b"b", 4)]
    with restored(write(tmp_path / "db", {b"key": keys, b"meta": []}), tmp_path / "tables") as stored:
        assert state_of(stored).leases == {5: (9_000_000_000, [b"a"])}


def test_a_compaction_that_was_begun_counts(tmp_path: Path) -> None:
    """etcd finishes it when it starts; the newest revision may have gone with it already."""
    meta = [
        (b"finishedCompactRev", buckets.revision_key(2, 0)),
        (b"scheduledCompactRev", buckets.revision_key(5, 0)),
    ]
    keys = [pair(b"a", 2), pair(b"a", 3, create_revision=2, version=2)]
    with restored(write(tmp_path / "db", {b"key": keys, b"meta": meta}), tmp_path / "tables") as stored:
        state = state_of(stored)
    assert (state.revision, state.pairs) == (5, {5: [(b"a", 2, 3, 2, b"v", 0)]})


def test_what_is_wrong_is_said_in_a_sentence(tmp_path: Path) -> None:
    assert refusal(tmp_path, {b"users": []}) == "it is a bbolt database, but not one of etcd's"
    good = pair(b"a", 2)
    assert (
        refusal(tmp_path, {b"meta": [], b"key": [(b"a", b"b")]})
        == "it is damaged: 61 is not a valid revision key"
    )
    assert "revision 2 cannot be read" in refusal(tmp_path, {b"meta": [], b"key": [(good[0], b"\xff")]})
    wrong = [(buckets.revision_key(9, 0), good[1])]
    assert "revision 9 has a key with mod_revision 2" in refusal(tmp_path, {b"meta": [], b"key": wrong})
    lease = [(bytes(8), b"\x08\x00")]
    assert "invalid lease, alarm or member: etcdserver: requested lease not found" in refusal(
        tmp_path, {b"meta": [], b"key": [good], b"lease": lease}
    )


@each_tool()
def test_users_roles_and_passwords_go_there_and_back(tmp_path: Path, tool: Tool) -> None:
    with (
        EtcdCluster(tmp_path / "etcd", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        store.put(b"a", b"1")
        for user in ("root", "ann"):
            options = auth_pb2.UserAddOptions(no_password=False)
            store.call("Auth/UserAdd", rpc.AuthUserAddRequest(name=user, password=user, options=options))
            store.call("Auth/RoleAdd", rpc.AuthRoleAddRequest(name=user))
            store.call("Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user=user, role=user))
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=b"a", range_end=b"c")
        store.call(
            "Auth/RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest(name="ann", perm=permission)
        )
        store.call("Auth/AuthEnable", rpc.AuthEnableRequest())
    (tmp_path / "tables").mkdir()
    database = tmp_path / "etcd" / "member0" / "member" / "snap" / "db"
    assert restore(database, tmp_path / "tables", MEMBERS, 1_000)[:3] == (2, 1, True)
    with Stored(tmp_path / "tables", MEMBERS[:1]) as stored:
        by_ann = ("ann", 0, 0, 0)
        readable = stored.machine.read(*read_by(by_ann, ReadKind.READABLE, b""))
        assert decode_readable(readable.body) == Readable(False, ((b"a", b"c"),), auth_revision=8)
        credentials = stored.machine.read(*read_by((OWN, 0, 0, 0), ReadKind.CREDENTIALS, b"ann"))
        assert len(decode_credentials(credentials.body).secret) == SECRET_BYTES
        exported = stored.tables.export_snapshot(tmp_path / "exported")
    write_database(exported, MEMBERS[:1])
    tool.restore(exported.with_name("db"), tmp_path / "again" / "member0", "--skip-hash-check")
    with (
        EtcdCluster(tmp_path / "again", members=1, binary=tool.etcd) as etcd,
        Endpoint(etcd.endpoints[0]) as store,
    ):
        with pytest.raises(grpc.RpcError, match="user name is empty"):
            store.put(b"a", b"1")
        answer = store.call("Auth/Authenticate", rpc.AuthenticateRequest(name="ann", password="ann"))
        store.token = rpc.AuthenticateResponse.FromString(answer).token
        assert store.call("KV/Range", rpc.RangeRequest(key=b"a", range_end=b"c"))
        with pytest.raises(grpc.RpcError, match="permission denied"):
            store.put(b"a", b"1")


def test_damaged_users_are_refused(tmp_path: Path) -> None:
    store: dict[bytes, list[tuple[bytes, bytes]]] = {b"key": [], b"meta": []}
    assert "its auth revision" in refusal(tmp_path, store | {b"auth": [(b"authRevision", b"1")]})
    assert "a user or a role cannot be read" in refusal(tmp_path, store | {b"authUsers": [(b"ann", b"\xff")]})
    own = OWN.encode()
    user = auth_pb2.User(name=own).SerializeToString()
    assert "is not a valid user" in refusal(tmp_path, store | {b"authUsers": [(own, user)]})
