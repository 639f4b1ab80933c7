"""Single situations. The source is a real etcd where its behaviour matters, otherwise a second gateway."""

from __future__ import annotations

import itertools
import json
import random
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

from etcray.addons.migration import writer
from etcray.addons.migration.migrator import Migration, Status
from etcray.addons.source import store
from etcray.addons.source.plan import MARKER
from etcray.cli.operations.migration import run
from etcray.client import Client, CompactedError, Put
from etcray.errors import CommandFailedError
from etcray.testing import LocalServer
from etcray_bench.etcd import EtcdCluster
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import REQUEST_BYTES_MAX
from tests.addons.migration.support import (
    Proxy,
    assert_identical,
    content,
    leases,
    migrate,
    revisions,
    until_movable,
)
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.serving import ServingGateway
from tests.storage.bbolt.etcd_files import Tool, each_tool
from tests.storage.bbolt.states import Endpoint, live
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture
def source() -> Iterator[Client]:
    with ServingGateway() as gateway, Client(gateway.address, timeout=30) as client:
        yield client


@pytest.fixture(scope="module")
def large_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    options = {"--max-request-bytes": "10485760", "--max-txn-ops": "1000"}
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), members=1, options=options) as cluster:
        yield cluster


@pytest.fixture
def etcd(large_etcd: EtcdCluster) -> Iterator[Client]:
    with Client(large_etcd.endpoints[0], timeout=30) as client:
        for lease in client.leases():
            client.find_lease(lease).revoke()
        client.delete("", prefix=True)
        yield client


def fill(client: Client, count: int = 5) -> None:
    for number in range(count):
        client.put(f"k{number}", "1")


def compact(client: Client) -> None:
    client.compact(client.range("a").revision)


def test_the_command_copies_verifies_and_reports(
    etcd: Client, target: Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "SECTION_KEYS", 7)
    with Endpoint(etcd.endpoints[0]) as endpoint:
        live(endpoint, random.Random(7), 60)
    fill(etcd, 20)
    without_keys = etcd.lease(600)
    run(etcd, target, overwrite=False, once=True, as_json=False)
    assert_identical(etcd, target)
    assert leases(target)[without_keys.id] == 600
    revision, keys = revisions(etcd)
    out, errors = capsys.readouterr()
    assert f"verified at revision {revision} of the source: {len(keys)} keys and 5 leases are equal" in out
    assert out.splitlines()[-1].startswith("clients can be moved now")
    assert not errors
    with pytest.raises(CompactedError):
        target.get("k1", revision=revision - 1)

    run(etcd, target, overwrite=False, once=True, as_json=True)
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["clients_can_move"] for line in lines] == [False, True]
    assert lines[-1] == {
        "revision": revision,
        "target_revision": revision,
        "revisions_are_alike": True,
        "verified": True,
        "keys": len(keys),
        "leases": 5,
        "clients_can_move": True,
    }


@pytest.mark.parametrize("change", ["key", "lease"])
def test_clients_cannot_move_while_the_source_changes(source: Client, target: Client, change: str) -> None:
    statuses: list[Status] = []

    def report(status: Status) -> bool:
        if not statuses:  # the verification comes next
            source.put("late", "1") if change == "key" else source.lease(600)
        statuses.append(status)
        return status.can_move

    with Migration(source, target, print) as migration:
        migration.copy(overwrite=False)
        migration.follow(report)
    assert statuses[1].verified is not None
    assert not statuses[1].can_move
    assert_identical(source, target)


def test_verification_finds_a_wrong_value_and_repairs_it(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(source)
    operations, faults = writer._operations, [1]

    def faulty(changes: list) -> list:
        if faults and any(change.key == b"k3" for change in changes):
            faults.pop()
            changes = [one._replace(value=b"wrong") if one.key == b"k3" else one for one in changes]
        return operations(changes)

    monkeypatch.setattr(writer, "_operations", faulty)
    assert any("verification failed: key 'k3' differs" in line for line in migrate(source, target))
    assert content(target) == content(source)
    source.put("k3", "2")
    faults += [1] * 10
    with pytest.raises(CommandFailedError, match=r"key 'k3' differs .* after 3 repairs"):
        migrate(source, target, overwrite=True)


def test_verification_finds_a_lease_with_another_ttl(source: Client, target: Client) -> None:
    for client, ttl in ((source, 600), (target, 30)):
        client.put("k", "1", lease=client.lease(ttl, 0xAB))
    assert any("verification failed: lease ab differs" in line for line in migrate(source, target))
    assert (leases(target), content(target)) == ({0xAB: 600}, content(source))


def test_large_revisions_stay_one_revision(etcd: Client, target: Client) -> None:
    with Migration(etcd, target, print) as migration:
        migration.copy(overwrite=False)
        lease = etcd.lease(600)
        etcd.txn().then(*(Put(f"k{n:03}", "x", lease=lease.id * (n % 2)) for n in range(600))).commit()
        lease.revoke()  # 300 keys with others between them
        etcd.delete("k", prefix=True)
        etcd.put("just fits", bytes(REQUEST_BYTES_MAX - 20))
        assert until_movable(migration).same_revisions
    assert_identical(etcd, target)


def test_a_value_just_below_the_limit_is_copied(etcd: Client, target: Client) -> None:
    etcd.put("just fits", bytes(REQUEST_BYTES_MAX - 20))
    etcd.put("after", "1")
    migrate(etcd, target)
    assert_identical(etcd, target)


def test_a_revision_above_the_request_limit_is_split(etcd: Client, target: Client) -> None:
    with Migration(etcd, target, print) as migration:
        migration.copy(overwrite=False)
        revision = etcd.txn().then(*(Put(f"big{n}", bytes(700_000)) for n in range(3))).commit().revision
        status = until_movable(migration)
    assert content(target) == content(etcd)
    assert status.target_revision > revision
    assert not status.same_revisions
    with target.watch("", prefix=True, start_revision=revision + 1) as watch, pytest.raises(CompactedError):
        watch.next_batch(30)


def test_an_oversized_value_is_named(etcd: Client, target: Client) -> None:
    refusal = pytest.raises(CommandFailedError, match="key 'huge' has a value of 3,000,000 bytes")
    fill(etcd)
    etcd.put("huge", bytes(3_000_000))
    with refusal:
        migrate(etcd, target)
    assert revisions(target) == (1, [])
    etcd.delete("huge")
    with Migration(etcd, target, print) as migration:
        migration.copy(overwrite=False)
        etcd.put("huge", bytes(3_000_000))
        with pytest.raises(CommandFailedError, match="key 'huge' has a value of 3,000,000 bytes"):
            until_movable(migration)
    etcd.put("huge", "small")
    migrate(etcd, target)
    assert_identical(etcd, target)


def test_a_gap_above_the_limit_is_refused_unless_lower_revisions_are_allowed(
    source: Client, target: Client
) -> None:
    fill(source, 20)
    with pytest.raises(
        CommandFailedError, match=r"(?s)at revision 21 and the target at 1\..*--from-snapshot"
    ):
        migrate(source, target, revision_gap_max=19)
    assert revisions(target) == (1, [])
    migrate(source, target, revision_gap_max=19, keep_revisions=False)
    assert content(target) == content(source)
    assert revisions(target)[0] == 2
    migrate(source, target, revision_gap_max=19)
    assert revisions(target)[0] >= 21
    assert all(target.get(pair.key).mod_revision >= pair.mod_revision for pair in source.get_prefix(""))


def test_the_revision_options_reach_the_migration(source: Client, target: Client) -> None:
    fill(source)
    command = [sys.executable, "-m", "etcray.cli", "migrate", "--once", "--json", "--max-revision-gap=4"]
    command += ["--from", source.endpoints[0], "--endpoints", target.endpoints[0]]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert refused.returncode == 1
    assert "--max-revision-gap allows 4" in refused.stderr
    last = json.loads(subprocess.check_output([*command, "--allow-lower-revision"]).splitlines()[-1])
    assert (last["revision"], last["target_revision"], last["clients_can_move"]) == (6, 2, True)


@pytest.mark.parametrize("compacts", [False, True])
def test_a_second_run_continues(source: Client, target: Client, compacts: bool) -> None:
    fill(source)
    migrate(source, target)
    source.put("k4", "2")
    source.delete("k1")
    source.delete("k2")
    source.put("k2", "again")
    if compacts:
        compact(source)
    assert ("continuing from there" in migrate(source, target)[0]) != compacts
    assert_identical(source, target)


def test_an_interrupted_copy_continues(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(4):
        fill(source)
    compact(source)
    with monkeypatch.context() as patch:
        patch.setattr(writer, "WINDOW_TXNS_MAX", 8)
        patch.setattr(Migration, "_progress", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            migrate(source, target)
    assert target.get(MARKER) is not None
    migrate(source, target)
    assert_identical(source, target)


def test_a_copy_that_ended_before_its_compaction_is_compacted(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(source)
    with monkeypatch.context() as patch:
        patch.setattr(writer.Writer, "compact", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            migrate(source, target)
    migrate(source, target)
    with pytest.raises(CompactedError):
        target.get(MARKER, revision=5)


def test_a_cluster_is_not_migrated_to_itself(etcd: Client) -> None:
    refusal = pytest.raises(CommandFailedError, match="name the same cluster")
    with Proxy(etcd.endpoints[0]) as proxy, Client(proxy.address) as same, refusal:
        migrate(etcd, same)


@pytest.mark.parametrize(("once", "code"), [(False, 3), (True, 143)])
def test_an_interrupt_before_the_verification_fails(
    source: Client,
    target: Client,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    once: bool,
    code: int,
) -> None:
    monkeypatch.setattr(Migration, "_verify", lambda *_: signal.raise_signal(signal.SIGTERM))
    with pytest.raises(typer.Exit) as raised:
        run(source, target, overwrite=False, once=once, as_json=False)
    assert raised.value.exit_code == code
    out, errors = capsys.readouterr()
    assert "can be moved" not in out
    assert errors.startswith("Error: the target is not verified")


def test_one_run_fails_if_the_source_has_changed_since_its_verification(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    verify = Migration._verify
    monkeypatch.setattr(Migration, "_verify", lambda *given: (verify(*given), source.put("late", "1")))
    with pytest.raises(typer.Exit) as raised:
        run(source, target, overwrite=False, once=True, as_json=False)
    assert raised.value.exit_code == 3


def test_a_compaction_during_a_read_starts_it_again(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(source)
    read, pages = source.range, itertools.count()

    def compacting(*arguments: object, **options: object) -> object:
        if options.get("limit") == 4 and next(pages) in (0, 2):  # in the copy, and in the verification
            source.compact(source.put("k0", "changed").revision)
        return read(*arguments, **options)

    monkeypatch.setattr(source, "range", compacting)
    assert "was compacted while it was read" in migrate(source, target)[0]
    assert source.get("k0").version == 3
    assert_identical(source, target)


@pytest.mark.parametrize("key", ["k1", "own"])
def test_keys_of_the_target_are_overwritten_only_with_consent(
    source: Client, target: Client, key: str
) -> None:
    fill(source)
    migrate(source, target)
    target.put(key, "precious")
    source.put("k1", "2")
    source.put("k1", "3")
    with pytest.raises(CommandFailedError, match=f"the target has keys of its own, such as '{key}'"):
        migrate(source, target)
    assert target.get(key).value == b"precious"
    migrate(source, target, overwrite=True)
    assert content(target) == content(source)


def test_a_key_that_a_compacted_source_cannot_vouch_for_needs_consent(source: Client, target: Client) -> None:
    fill(source)
    migrate(source, target)
    source.delete("k4")
    compact(source)
    with pytest.raises(CommandFailedError, match=r"may have keys of its own, such as 'k4'.*--overwrite"):
        migrate(source, target)
    migrate(source, target, overwrite=True)
    assert_identical(source, target)


def test_a_client_that_moves_too_early_ends_the_migration(source: Client, target: Client) -> None:
    fill(source)
    with Migration(source, target, print) as migration:
        migration.copy(overwrite=False)
        target.put("k1", "moved")
        source.delete("k1")
        with pytest.raises(CommandFailedError, match="another client has written 'k1' to the target"):
            until_movable(migration)
    assert target.get("k1").value == b"moved"


def test_a_lease_of_another_client_is_not_revoked(source: Client, target: Client) -> None:
    with Migration(source, target, print) as migration:
        migration.copy(overwrite=False)
        target.lease(600, 0xAB)
        with pytest.raises(CommandFailedError, match="another client has granted lease ab"):
            until_movable(migration)
    assert target.leases() == (0xAB,)


def test_keys_that_expire_at_the_target_are_restored(
    source: Client, target: Client, serving: ServingGateway
) -> None:
    source.put("leader", "me", lease=source.lease(600, 0xAB))
    with Migration(source, target, print) as migration:
        migration.copy(overwrite=False)
        serving.call(lambda: serving.member.expire(0xAB))
        until_movable(migration)
    assert (content(target), leases(target)) == ([(b"leader", b"me", 0xAB)], {0xAB: 600})


def test_lost_answers_use_up_no_revision(source: Client, serving: ServingGateway) -> None:
    seen = [1]

    def is_first_after_a_write() -> bool:
        seen.append(serving.member.machine.revision)
        return seen[-1] != seen[-2]

    for _ in range(3):
        fill(source)
    with Proxy(serving.address) as proxy, Client(proxy.address, timeout=30) as target:
        proxy.drops_answer = is_first_after_a_write
        told: list[str] = []
        with Migration(source, target, told.append) as migration:
            migration.copy(overwrite=False)
            fill(source)
            source.delete("k1")
            until_movable(migration)
        assert_identical(source, target)
    assert any("the target is unavailable" in line for line in told)


def test_a_source_that_goes_back_is_not_followed(source: Client, target: Client) -> None:
    fill(source)
    with Proxy(source.endpoints[0]) as proxy, ServingGateway() as empty:
        with (
            Client(f"{proxy.address},{empty.address}") as either,
            Migration(either, target, print) as migration,
        ):
            migration.copy(overwrite=False)
            proxy.is_cut = True
            with pytest.raises(CommandFailedError, match="the source went back from revision 6 to 1"):
                until_movable(migration)
        assert content(target) == content(source)


def test_an_unreachable_source_is_named(source: Client, target: Client) -> None:
    with Proxy(source.endpoints[0]) as proxy, Client(proxy.address, timeout=0.2) as nobody:
        proxy.is_cut = True
        with pytest.raises(CommandFailedError, match=f"--from: .*{proxy.address}"):
            run(nobody, target, overwrite=False, once=True, as_json=False)


def test_real_members_keep_a_lease_that_they_had_before(source: Client, tmp_path: Path) -> None:
    """As after a restore: the target has the key and its lease, whose owner renews it only at the source."""
    with ServedCluster(tmp_path) as cluster, Client(cluster.address, timeout=30) as target:
        for client in (source, target):
            client.put("leader", "me", lease=client.lease(4, 0xAB))
        told: list[str] = []
        with Migration(source, target, told.append) as migration:
            migration.copy(overwrite=False)
            witness = target.lease(5)
            wait_for(lambda: witness.time_to_live().granted_ttl == 0)
            until_movable(migration)
            assert "continuing from there" in told[0]
            assert_identical(source, target)
            fill(source, 600)
            source.find_lease(0xAB).revoke()
            compact(source)
            until_movable(migration)
        assert "600 keys were copied and 1 deleted" in told[-1]
        assert_identical(source, target)


@each_tool()
def test_a_target_from_a_snapshot_gets_the_same_history(tool: Tool, tmp_path: Path) -> None:
    """Both sides are etcd, with authentication enabled."""
    with EtcdCluster(tmp_path / "old", members=1, binary=tool.etcd) as old:
        with Endpoint(old.endpoints[0]) as endpoint:
            live(endpoint, random.Random(13), 50, compacts=False)
            endpoint.save(tmp_path / "snapshot.db")
            live(endpoint, random.Random(14), 50, compacts=False)
        tool.restore(tmp_path / "snapshot.db", tmp_path / "new" / "member0")
        with EtcdCluster(tmp_path / "new", members=1, binary=tool.etcd) as new:
            for cluster in (old, new):
                with Client(cluster.endpoints[0], timeout=30) as client:
                    client.auth.add_user("root", "secret")
                    client.auth.add_role("root")
                    client.auth.grant_role("root", "root")
                    client.auth.enable()
            login = {"user": "root", "password": "secret", "timeout": 30}
            with Client(old.endpoints[0], **login) as source, Client(new.endpoints[0], **login) as target:
                with Migration(source, target, print) as migration:
                    assert migration.source_has_users()
                assert "continuing from there" in migrate(source, target)[0]
                revision = source.range("a").revision
                for at in range(revision - 60, revision + 1):
                    assert target.get_prefix("", revision=at).kvs == source.get_prefix("", revision=at).kvs
                fill(source, 50)
                compact(source)
                migrate(source, target)
                assert_identical(source, target)


def test_only_the_source_ends_entries_with_a_ttl_until_the_migration_has_ended() -> None:
    with (
        LocalServer() as old,
        LocalServer() as new,
        Client(old.endpoint, timeout=30) as source,
        Client(new.endpoint, timeout=30) as target,
    ):
        source.put("long", "1", lease=deadlines.of_ttl(600_000))
        with Migration(source, target, lambda _: None) as migration:
            migration.copy(overwrite=False)
            source.put("short", "1", lease=deadlines.of_ttl(1_000))
            migration.follow(lambda status: status.can_move and status.revision == 4)
        assert (content(target), revisions(target)) == (content(source), revisions(source))
        assert 500 < leases(target)[source.get("long").lease] <= 600
