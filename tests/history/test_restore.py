"""A restored prefix equals its past state, and a restore overwrites nothing that it has not shown."""

from __future__ import annotations

import asyncio
import json
import time
import zlib
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from random import Random
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from etcray.cli.history import restore_prefix
from etcray.cli.main import app
from etcray.client import (
    AccessDeniedError,
    AsyncClient,
    Client,
    Delete,
    PreconditionError,
    Put,
    RestoreConflictError,
    restoring,
)
from etcray.client.generated.restore import known_revision
from etcray.client.restoring import RestoreIncompleteError
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.own_keys import is_receipt
from tests.addons.postgres.serving import serving as serving_store
from tests.history.model import Model, open_store
from tests.history.served import serving
from tests.suites import seeds
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("restore")) as found:
        yield found


def state(kv, prefix):
    return {pair.key: pair.value for pair in kv.scan(prefix, prefix=True)}


def command(served, *words, **options):
    return CliRunner().invoke(app, [*words, f"--endpoints={served.gateway.address}"], **options)


def scramble(kv, rng, keys):
    for _ in range(3):
        values = (b"", b"same", b"same", rng.randbytes(9))
        chosen = rng.sample(keys, len(keys) // 2)
        writes = [Delete(key) if rng.random() < 0.3 else Put(key, rng.choice(values)) for key in chosen]
        revision = kv.txn().then(*writes).commit().revision
    return revision


@pytest.mark.parametrize("seed", seeds(1, long=30))
def test_a_prefix_returns_to_its_past_despite_a_writer_and_interrupts(served, monkeypatch, seed):
    kv, rng, folder = served.kv, Random(seed), b"/generated/%d/" % seed
    prefix = folder + rng.choice((b"app/", b"a\xff"))
    keys = sorted({prefix + rng.randbytes(rng.randrange(3)) for _ in range(90)})
    keys += [folder + b"a", folder + b"app0", folder + b"b"]
    good = scramble(kv, rng, keys)
    past = state(kv, prefix)
    kv.compact(scramble(kv, rng, keys))
    present, whole = state(kv, prefix), state(kv, folder)
    outside = {key: value for key, value in whole.items() if key not in present}
    monkeypatch.setattr(restoring, "PAGE_BYTES_MAX", 600)

    with Client(served.gateway.address, timeout=30) as restorer:
        plan = restorer.plan_restore(prefix, good, batch_keys=rng.randrange(2, 9))
        assert [one.key for one in plan.writes] == sorted({key for key, _ in past.items() ^ present.items()})
        assert not plan.is_atomic
        call, theirs = restorer._call, {}

        def disturbed(request):
            if not theirs or rng.random() < 0.3:
                key = rng.choice(plan.writes).key
                theirs[key] = b"theirs"
                kv.put(key, b"theirs")
            answer = call(request)
            if rng.random() < 0.3:
                raise InterruptedError
            return answer

        def finish():
            for _ in range(1_000):
                with suppress(InterruptedError):
                    plan.apply()

        monkeypatch.setattr(restorer, "_call", disturbed)
        with pytest.raises(RestoreConflictError, match="only the other keys") as raised:
            finish()
    assert set(raised.value.keys) <= theirs.keys()
    assert state(kv, prefix) == past | theirs
    kv.plan_restore(prefix, good).apply()
    assert state(kv, folder) == past | outside
    before = kv.range(prefix).revision
    assert kv.plan_restore(prefix, plan.undo_revision).apply() == before + 1
    assert state(kv, folder) == whole


def test_an_atomic_restore_with_a_conflict_writes_nothing(served):
    good = served.kv.put("/atomic/a", "1").revision
    served.kv.txn().then(Delete("/atomic/a"), Put("/atomic/b", "2")).commit()

    async def restore():
        async with AsyncClient(served.gateway.address, timeout=30) as kv:
            plan = await kv.plan_restore("/atomic/", good)
            await kv.put("/atomic/a", "3")
            await plan.apply()

    with pytest.raises(RestoreConflictError, match=r"/atomic/a changed .* nothing was written"):
        asyncio.run(restore())
    assert state(served.kv, "/atomic/") == {b"/atomic/a": b"3", b"/atomic/b": b"2"}


def test_leases_and_own_objects_are_left_alone(served):
    kv = served.kv
    lease = kv.lease(600)
    good = kv.put("/e/then", "1", lease=lease).revision
    kv.txn().then(Delete("/e/then"), Put("/e/now", "1", lease=lease), Put("/e/plain", "1")).commit()
    kv.counter("visits").add(1)
    result = command(served, "history", "restore", f"/e@{good}", "--prefix", "--yes", "--json")
    assert "add --partial" in str(result.exception)
    done = json.loads(result.stdout)
    assert (done["put"], done["delete"]) == ([], [{"key": "/e/plain"}])
    assert done["leased"] == [{"key": "/e/now"}, {"key": "/e/then"}]
    own = [key for key in state(kv, "/etcray/") if not is_receipt(key)]
    assert [one["key"].encode() for one in done["own"]] == own != []
    assert list(state(kv, "/e/")) == [b"/e/now"]


def in_seconds(seconds):
    return deadlines.at(int((time.time() + seconds) * 1000))


def entries(kv, prefix):
    return {pair.key.removeprefix(prefix): (pair.value, pair.lease) for pair in kv.get_prefix(prefix)}


def test_a_difference_that_is_left_must_be_accepted(served, monkeypatch):
    kv = served.kv
    good = kv.put("/left/a", "1").revision
    kv.put("/left/held", "1", lease=kv.lease(600))
    restore = ("history", "restore", f"/left/@{good}")
    codes = [command(served, *restore, one).exit_code for one in ("--yes", "--partial", "--dry-run")]
    assert codes == [1, 0, 0]
    kv.put("/left/a", "2")
    plan = kv.plan_restore("/left/", good)
    with pytest.raises(RestoreIncompleteError) as raised:
        plan.apply()
    assert (raised.value.keys, kv.get("/left/a").value) == ((b"/left/held",), b"1")
    assert plan.apply(partial=True) == kv.get("/left/a").mod_revision
    kv.put("/left/a", "3")
    terminal = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True), stderr=None)
    monkeypatch.setattr(restore_prefix, "sys", terminal)
    asked = command(served, *restore, input="y\n")
    assert (asked.exit_code, "leave 1 key different?" in asked.stderr) == (0, True)


def test_a_dictionary_is_restored_despite_a_ttl_and_receipts(served):
    config = served.kv.dict("/config/")
    config.set_many({"model": "small", "replicas": 3})
    good = served.kv.range("/config/").revision
    config.modify("model", str.upper)
    config.set("replicas", 0, ttl=3600)
    assert command(served, "history", "restore", f"/config/@{good}", "--yes").exit_code == 0
    assert config.snapshot() == {"model": "small", "replicas": 3}
    assert served.kv.get("/config/replicas").lease == 0


def test_entries_get_their_past_deadlines_unless_those_have_passed(served):
    kv, ahead, passed = served.kv, in_seconds(3600), in_seconds(1)
    past = {"ahead": ahead, "deleted": ahead, "expired": passed, "replaced": passed, "plain": 0}
    good = kv.txn().then(*(Put(f"/ttl/{key}", "1", lease=one) for key, one in past.items())).commit().revision
    later = {"ahead": 0, "replaced": 0, "plain": ahead, "new": ahead}
    puts = [Put(f"/ttl/{key}", "2", lease=one) for key, one in later.items()]
    kv.txn().then(Delete("/ttl/deleted"), *puts).commit()
    wait_for(lambda: kv.get("/ttl/expired") is None)
    done = command(served, "history", "restore", f"/ttl/@{good}", "--yes")
    assert done.exit_code == 0
    assert "TTL has ended since:\n    /ttl/expired\n    /ttl/replaced\n" in done.stderr
    assert entries(kv, b"/ttl/") == {b"ahead": (b"1", ahead), b"deleted": (b"1", ahead), b"plain": (b"1", 0)}
    assert kv.plan_restore("/ttl/", good).writes == ()

    kv.txn().then(*puts).commit()
    assert "It expires at" in command(served, "history", "restore", f"/ttl/ahead@{good}").stdout
    assert command(served, "history", "restore", f"/ttl/plain@{good}").exit_code == 0
    replaced = ("history", "restore", f"/ttl/replaced@{good}")
    assert "expired at" in str(command(served, *replaced).exception)
    assert command(served, *replaced, "--delete").exit_code == 0
    assert [one.key for one in kv.plan_restore("/ttl/", good).writes] == [b"/ttl/new"]


def test_a_ttl_is_undone_although_the_value_is_the_same(served):
    good = served.kv.put("/same/a", "1").revision
    served.kv.put("/same/a", "1", lease=in_seconds(600))
    served.kv.plan_restore("/same/", good).apply()
    assert entries(served.kv, b"/same/") == {b"a": (b"1", 0)}


def test_the_timer_lease_of_an_older_client_is_overwritten_but_not_restored(served):
    kv = served.kv
    good = kv.put("/timer/a", "1").revision
    timed = kv.put(
        "/timer/a", "2", lease=kv.lease(600, (zlib.crc32(b"/timer/a") >> 1 | 1) << 32 | 7)
    ).revision
    kv.plan_restore("/timer/", good).apply()
    assert entries(kv, b"/timer/") == {b"a": (b"1", 0)}
    assert kv.plan_restore("/timer/", timed).leased_keys == (b"/timer/a",)


def test_a_deadline_is_shown_as_a_time(served):
    kv, ends = served.kv, datetime(2100, 1, 2, 12, tzinfo=UTC)
    deadline = deadlines.at(int(ends.timestamp()) * 1000)
    kv.txn().then(Put("/shown/a", "1", lease=deadline), Put("/shown/b", "1", lease=kv.lease(60))).commit()
    query = "SELECT expires_at(lease) FROM kv WHERE key_text LIKE '/shown/%' ORDER BY key"
    assert kv.sql(query).fetchall() == [(ends,), (None,)]
    assert "expires 2100-01-0" in command(served, "log", "/shown/a").stdout
    (pair,) = json.loads(command(served, "get", "/shown/a", "--json").stdout)["kvs"]
    assert pair["expires_at"] == ends.isoformat()
    assert command(served, "put", "/shown/c", "1", f"--lease={pair['lease']}").exit_code == 0
    assert command(served, "put", "/shown/c", "2", "--ignore-lease").exit_code == 0
    assert kv.get("/shown/c").lease == deadline
    assert abs(kv.find_lease(deadline).time_to_live().ttl - (ends.timestamp() - time.time())) < 60


def test_the_command_shows_and_asks_and_leaves_no_difference(served, monkeypatch):
    kv = served.kv
    good = kv.put("/app/a", "1").revision
    for half in "bc":
        kv.txn().then(Put("/app/a", "2"), *(Put(f"/app/{half}{n}", "x") for n in range(70))).commit()
    bad, restore = state(kv, "/app/"), ("history", "restore", f"/app/@{good}")
    assert "/app/c69\n" in command(served, *restore, "--dry-run", "--yes").stdout
    refused = command(served, *restore, "--delete")
    assert all(text in refused.stderr for text in ("1 key to put", "140 keys to delete", "not atomic"))
    assert "add --yes" in str(refused.exception)
    assert "lower --batch-keys" in str(command(served, *restore, "--yes", "--batch-keys=200").exception)
    assert "--prefix" in command(served, "history", "restore", f"/app@{good}", "--delete").stdout
    terminal = SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True), stderr=None)
    monkeypatch.setattr(restore_prefix, "sys", terminal)
    assert command(served, *restore, input="n\n").exit_code == 1
    assert state(kv, "/app/") == bad
    assert "Restored 141 keys" in command(served, *restore, input="y\n").stdout
    for options in ((), ("--stat",)):
        diff = command(served, "diff", str(good), *options)
        assert (diff.stdout, "0 added, 0 changed, 0 removed" in diff.stderr) == ("", True)
    assert "1 key to delete" in command(served, "history", "restore", "/app/@10h", "--dry-run").stdout


def test_a_key_that_ends_in_a_slash_is_restored_alone(served):
    good = served.kv.put("/folder/", "1").revision
    served.kv.txn().then(Put("/folder/", "2"), Put("/folder/a", "2")).commit()
    assert command(served, "history", "restore", f"/folder/@{good}").exit_code == 0
    assert state(served.kv, "/folder/") == {b"/folder/": b"1", b"/folder/a": b"2"}


def test_a_state_that_the_history_does_not_know_is_refused(tmp_path):
    model = Model()
    for number in range(2, 10):  # each revision's number is its time in seconds
        model.change({b"k": b"%d" % number}, pause_ms=1_000)
    with closing(open_store(tmp_path)) as store:
        store.append(model.batch(1, 3))
        base = store.begin_base(7)
        base.add(model.compacted(7))
        base.finish()
        store.append(model.batch(7, 9))
        with serving_store(store) as port, Client(port.gateway.address, timeout=30) as kv:
            assert known_revision(kv, ("true", {}), 3, None) == 3
            assert known_revision(kv, ("true", {}), datetime.fromtimestamp(8.5, UTC), None) == 8
            for at in (5, datetime.fromtimestamp(5, UTC), 10, timedelta(hours=-1)):
                with pytest.raises(PreconditionError, match=r"4 to 6 are missing|in the future"):
                    known_revision(kv, ("true", {}), at, None)


def test_a_restore_needs_the_values_and_the_permissions(tmp_path):
    with serving(tmp_path) as served:
        kv = served.kv
        served.redact("/secret/")
        for value in "12":
            kv.txn().then(*(Put(key, value) for key in ("/secret/a", "/ann/a", "/ann/b"))).commit()
        for prefix, at, reason in (("", 2, "erased or redacted"), ("/", 1, "undone"), ("/etcray/", 2, "own")):
            with pytest.raises(PreconditionError, match=reason):
                kv.plan_restore(prefix, at)
        kv.auth.add_role("ann")
        kv.auth.grant_permission("ann", "read", "/ann/", prefix=True)
        kv.auth.grant_permission("ann", "write", "/ann/a")
        for name in ("root", "ann"):
            kv.auth.add_user(name, "password")
            kv.auth.grant_role(name, name)
        kv.auth.enable()
        with Client(served.gateway.address, user="ann", password="password", timeout=30) as ann:
            with pytest.raises(AccessDeniedError):
                ann.plan_restore("/", 2)
            plan = ann.plan_restore("/ann/", 2)
            with pytest.raises(AccessDeniedError):
                plan.apply()
            ann.plan_restore("/ann/a", 2).apply()
            assert state(ann, "/ann/") == {b"/ann/a": b"1", b"/ann/b": b"2"}
