"""Copies of the history with real members: building, catching up, and requests that a copy missed."""

import random
import threading
from contextlib import ExitStack, closing, contextmanager

import msgspec
import pytest
from msgspec.structs import replace

from etcray.cli.history import erase
from etcray.history import fetch_plan, fetcher, opened, service
from etcray.history.maintenance import syncing
from etcray.history.replication import copying
from etcray.history.service import HistoryService
from etcray.member.feeds import row_feed
from etcray.protocol.erasing import EraseRequest, StoredErasure
from etcray.protocol.history import RequestsNote
from etcray.protocol.spec import BackupPlan, HistoryCopy, HistorySpec, NodePin
from etcray.runtime import state_file
from etcray_storage.backup.manifests import read_backups
from etcray_storage.files import disk_space
from etcray_storage.history import HistoryStore, Retention, receiving
from etcray_storage.history.erasing import adopt, request_erasure
from etcray_storage.proto.rpc_pb2 import CompactionRequest
from etcray_storage.protocol.commands import Batch, CommandKind
from etcray_storage.protocol.control import NO_LIMIT
from tests.history.local_history import LocalLink, Workload
from tests.history.model import all_rows
from tests.history.searching import files_with, secret
from tests.history.test_retention import horizon_in
from tests.history.test_secrets import restored
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

A, B, C = "history", "history-2", "history-3"
OLD, NEW = secret("old"), secret("new")


class Copies:
    """Plays the supervisor: the first running copy is active."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory = cluster, directory
        self.work = Workload(cluster, 5)
        self.running = {}
        self.settings = {}
        self.traffic = []
        self.on_call = lambda: None
        self._sequence = 0
        cluster.open_session(3)

    def spec(self, name):
        history = HistorySpec(directory=str(self.directory / name), **self.settings)
        copies = tuple(HistoryCopy(name=one) for one in (A, B))
        spec = self.cluster.spec
        return msgspec.structs.replace(spec, history=history, history_copies=copies)

    def start(self, name):
        started = self.running[name] = HistoryService(self.spec(name))
        started.open()
        started.set_links({one.id: LocalLink(self.cluster, one.id) for one in self.cluster.spec.members})
        self._introduce()
        return started

    def stop(self, *names):
        for name in names or list(self.running):
            self.running.pop(name).close()
        self._introduce()

    def configure(self, **settings):
        self.settings |= settings
        spec = self.cluster.store_settings(self.spec(A))
        for one in self.running.values():
            one.control.read_settings(spec.settings_version)

    def put(self, key, value):
        self._sequence += 1
        self.cluster.put(3, self._sequence, key, value)

    def store(self, name):
        return self.running[name]._opened.store

    def settle(self):
        def is_settled():
            statuses = [one.status() for one in self.running.values()]
            is_busy = any(one.copy.building or one.copy.is_erasing for one in statuses)
            return (not is_busy and {one.revision for one in statuses} == {revision}) or None

        revision = self.cluster.leader().status().revision
        wait_for(is_settled, f"all copies at revision {revision}")

    def compact(self):
        """Until the members have dropped everything but the current state."""
        self.settle()
        member = self.cluster.leader()
        revision = member.status().revision
        self._sequence += 1
        request = CompactionRequest(revision=revision).SerializeToString()
        self.cluster.propose(Batch(3, self._sequence, 0, bytes([CommandKind.COMPACT]), [request]))

        def is_dropped():
            for one in self.running.values():
                one._opened.fetcher.report_position()
            member.defragment()
            return member._opened.storage.tables.complete_from == revision or None

        wait_for(is_dropped, "the members to drop their rows")

    def _introduce(self):
        for name, one in self.running.items():
            peers = {other: self._exchange(peer) for other, peer in self.running.items() if other != name}
            one.set_peers(peers, is_active=name == next(iter(self.running)), is_one_starting=False)

    def _exchange(self, peer):
        def exchange(data, seconds):
            self.on_call()
            self.traffic += [data, answer := peer.answer_peer(data)]
            return answer

        return exchange


@pytest.fixture
def copies(tmp_path, monkeypatch):
    monkeypatch.setattr(opened, "QueryPool", lambda directory, **_: ExitStack())  # no query runs
    monkeypatch.setattr(fetch_plan, "WATCH_POLL_SECONDS", 0.02)
    monkeypatch.setattr(fetch_plan, "PACE_SECONDS", 0.02)
    monkeypatch.setattr(row_feed, "COPY_LIVE_SECONDS", 0.0)
    monkeypatch.setattr(receiving, "PIECE_BYTES", 1000)
    monkeypatch.setattr(copying, "RETRY_SECONDS", 0.02)
    monkeypatch.setattr(copying, "DAMAGE_SECONDS", 0.02)
    monkeypatch.setattr(syncing, "SYNC_SECONDS", 0.1)
    with LocalCluster(tmp_path / "members", nodes=1) as cluster, ExitStack() as stack:
        played = Copies(cluster, tmp_path / cluster.spec.name)
        stack.callback(played.stop)
        yield played


def rows_and_gaps(copies, name):
    return all_rows(copies.store(name)), copies.running[name].status().gaps


@contextmanager
def held_transfer(copies, name):
    """Starts a copy, and holds its transfer once it has received a whole part."""
    is_held, goes_on = threading.Event(), threading.Event()

    def hold():
        if threading.current_thread().name == "fetcher" and any(parts.glob("5*.parquet")):
            is_held.set()
            goes_on.wait(60)

    parts, copies.on_call = copies.directory / name / "parts", hold
    try:
        copies.start(name)
        assert is_held.wait(60)
        yield
    finally:
        goes_on.set()


def test_a_new_copy_and_one_that_was_down_get_the_revisions_that_the_members_have_dropped(copies):
    copies.start(A)
    copies.work.run(60)
    copies.compact()
    copies.start(B)
    copies.work.run(20)
    copies.settle()
    assert rows_and_gaps(copies, B) == (all_rows(copies.store(A)), [])
    assert len(all_rows(copies.store(B))) == len(copies.work.changes)

    copies.stop(A)
    copies.work.run(40)
    copies.compact()
    copies.start(A)
    copies.settle()
    copies.stop(B)
    copies.stop(A)
    copies.start(A)
    copies.settle()
    assert len(all_rows(copies.store(A))) == len(copies.work.changes)
    assert copies.running[A].status().gaps == []
    assert len(copies.store(A).snapshot().compactions) == 2
    assert copies.running[A].status().damage == []


def test_a_copy_that_returns_repairs_the_gap_of_one_that_was_built_without_it(copies):
    copies.start(A)
    copies.work.run(40)
    copies.compact()
    copies.stop(A)
    copies.start(B)
    copies.settle()
    assert copies.running[B].status().gaps
    copies.start(A)
    wait_for(lambda: not copies.running[B].status().gaps or None, "the repair")
    copies.settle()
    assert rows_and_gaps(copies, B) == rows_and_gaps(copies, A)


@pytest.mark.parametrize(
    ("limits", "limited"),
    [
        ({"retention_seconds": 1}, (b"/cache/a", b"/config/a")),
        ({"retention_prefixes": (("/cache/", 1),)}, (b"/cache/a",)),
        ({"retention_seconds": 1, "retention_prefixes": (("/config/", None),)}, (b"/cache/a",)),
    ],
)
def test_retention_reaches_every_copy_and_a_transfer_carries_what_it_dropped(
    copies, monkeypatch, limits, limited
):
    def write():
        for key in keys * 2:
            copies.put(key, b"value")
            written.append((key, len(written) + 2))
        copies.settle()
        return len(written) + 1

    def wait_for_horizon(name, horizon):
        horizons = {key: horizon if key in limited else 1 for key in keys}
        firsts = {key: main for key, main in written if main <= horizons[key]}
        kept = sorted((key, main) for key, main in written if main >= firsts.get(key, 0))
        wait_for(lambda: {key: horizon_in(copies.store(name), key) for key in keys} == horizons or None, name)
        assert sorted((key, main) for key, _, main, *_ in all_rows(copies.store(name))) == kept, name

    monkeypatch.setattr(fetcher, "FORGET_SECONDS", 0.02)
    monkeypatch.setattr(fetcher, "FORGET_REST_FACTOR", 0)
    keys, written = (b"/cache/a", b"/config/a"), []
    copies.start(A)
    copies.start(B)
    copies.configure(**limits)
    horizon = write()
    for name in (A, B):
        wait_for_horizon(name, horizon)
    copies.stop(B)
    horizon = write()
    wait_for_horizon(A, horizon)

    # Without limits, no copy can make up for a wrong transfer by dropping the rows again.
    copies.configure(retention_seconds=None, retention_prefixes=())
    write()
    copies.compact()
    copies.start(B)
    copies.settle()
    wait_for_horizon(B, horizon)

    copies.stop()
    copies.start(C)
    copies.settle()
    assert horizon_in(copies.store(C), b"/config/a") > horizon
    copies.start(B)
    wait_for_horizon(C, horizon)


def test_erasures_and_redactions_reach_a_copy_that_was_down(copies, tmp_path):
    copies.start(A)
    copies.start(B)
    for key, value in ((b"/e", OLD), (b"/e", b"current"), (b"/r/a", OLD), (b"/kept/a", OLD)):
        copies.put(key, value)
    copies.settle()
    copies.stop(B)
    assert copies.running[A].erase(EraseRequest(key=b"/e")).erased_values == 1
    copies.configure(redact=("/kept/", "/r/"))
    copies.put(b"/r/a", OLD)
    copies.put(b"/r/a", NEW)
    copies.put(b"/kept/a", NEW)
    copies.settle()
    copies.configure(redact=("/kept/",))
    assert {name.split("/")[0] for name in files_with(OLD, copies.directory)} == {B}

    assert not copies.start(B).sync().problem
    copies.settle()
    assert files_with(b"canary", copies.directory) == []
    copies.start(C)
    copies.settle()
    assert files_with(b"canary", copies.directory) == []
    records = sorted((one.key, one.kind, one.before) for one in copies.store(C).manifest.erasures)
    assert records == [(b"/e", "erase", 6), (b"/kept/", "redact", NO_LIMIT), (b"/r/", "redact", 9)]
    assert not copies.running[C].backup(str(tmp_path / "backups")).problem
    with restored(tmp_path / "backups", tmp_path / "restored") as (keys, _, _):
        assert keys == {b"/e": b"current", b"/r/a": NEW, b"/kept/a": NEW}


@pytest.mark.parametrize("seed", range(3))
def test_a_redaction_applies_from_its_revision_in_every_copy_that_only_the_log_tells(
    copies, seed, monkeypatch
):
    """Copies start from the launch's spec, get no push, and confirm nothing periodically."""
    monkeypatch.setattr(syncing, "SYNC_SECONDS", 1000.0)
    draw, hidden, written, in_force = random.Random(seed), set(), [], set()
    copies.settings = {"redact": ("/0/",)}
    copies.cluster.store_settings(replace(copies.spec(A), history=HistorySpec(directory="")))
    copies.start(A)
    copies.start(B)
    for number in range(60):
        prefix, chance = f"/{draw.randrange(4)}/", draw.random()
        if chance < 0.12 and prefix != "/0/":
            in_force ^= {prefix}
            history = HistorySpec(directory="", redact=tuple(in_force))
            copies.cluster.store_settings(replace(copies.spec(A), history=history))
        elif chance < 0.2:
            copies.stop(B) if B in copies.running else copies.start(B)
        else:
            copies.put(key := f"{prefix}{number}".encode(), b"value")
            written.append(key)
        hidden |= {key for key in written if key[:3].decode() in in_force}
    copies.running.get(B) or copies.start(B)
    copies.put(b"/last", b"value")
    copies.settle()
    for name in (A, B):
        assert {key for key, value, *_ in all_rows(copies.store(name)) if value is None} == hidden, name
    assert (
        len({tuple((one.id, one.before) for one in copies.store(name).manifest.erasures) for name in (A, B)})
        == 1
    )


def test_the_records_of_an_earlier_release_reach_the_log_and_the_other_copies(copies):
    copies.start(B)
    for key, value in (
        (b"/e", OLD),
        (b"/e", b"current"),
        (b"/ended/a", OLD),
        (b"/stored", OLD),
        (b"/stored", b""),
    ):
        copies.put(key, value)
    copies.start(A)
    copies.settle()
    copies.stop()
    with closing(
        HistoryStore.open(copies.directory / A, f"{copies.cluster.spec.cluster_id:x}", Retention(), int)
    ) as store:
        request_erasure(store, b"/e", is_prefix=False, before=NO_LIMIT, requested_by="", now_ms=1)
        adopt(store, (), [b"/ended/"], 2)
        adopt(store, (), [b"/kept/"], 3)
    stored = StoredErasure(
        cluster_id=copies.cluster.spec.cluster_id, id=7, key=b"/stored", is_prefix=False, before_revision=7,
        revision=6, requested_by="", erased_values=1,
    )  # fmt: skip
    copies.settings = {"erasures": (stored,)}
    copies.configure(redact=("/kept/",))
    assert not copies.start(A).sync().problem
    copies.stop(A)
    copies.settings = {}
    assert not copies.start(B).sync().problem
    assert files_with(OLD, copies.directory) == []
    records = sorted((one.key, one.is_in_force) for one in copies.store(B).manifest.erasures)
    assert records == [(b"/e", False), (b"/ended/", False), (b"/kept/", True), (b"/stored", False)]


def test_an_outdated_spec_drops_no_revision(copies, monkeypatch):
    monkeypatch.setattr(fetcher, "FORGET_SECONDS", 0.01)
    copies.configure()
    copies.settings = {"retention_revisions": 1}
    copies.start(A)
    copies.work.run(10)
    copies.settle()
    assert copies.store(A).retention == Retention()


def test_a_damaged_list_of_prunings_repeats_none(copies):
    assert not copies.start(A).prune(None).problem
    copies.work.run(20)
    copies.compact()
    before = rows_and_gaps(copies, A)
    copies.stop()
    (copies.directory / A / "prunings.json").write_text("damaged")
    assert not copies.start(A).sync().problem
    assert rows_and_gaps(copies, A) == before


@pytest.mark.parametrize("request_", ["erase", "redact", "prune"])
def test_a_request_reaches_the_files_that_a_copy_has_received_so_far(copies, request_):
    source = copies.start(A)
    for value in (OLD, NEW, NEW):
        copies.put(b"/s/a", value)
        copies.settle()
        copies.store(A).seal()
    copies.compact()
    with held_transfer(copies, B):
        assert files_with(OLD, copies.directory / B)
        assert "copying from history: " in copies.running[B].status().copy.building
        if request_ == "erase":
            assert not source.erase(EraseRequest(key=b"/s/a")).problem
        elif request_ == "redact":
            copies.configure(redact=("/s/",))
        else:
            assert not source.prune(0).problem
    assert not copies.running[B].sync().problem
    copies.settle()
    wait_for(lambda: not files_with(OLD, copies.directory) or None, "no file with the secret")
    assert rows_and_gaps(copies, B) == rows_and_gaps(copies, A)


def test_pruning_everything_reaches_a_copy_that_was_down_and_nothing_is_copied_back(copies):
    copies.start(A)
    copies.start(B)
    copies.start(C)
    copies.put(b"/a", OLD)
    copies.put(b"/a", NEW)
    copies.settle()
    copies.stop(C)
    copies.compact()
    assert not copies.running[A].prune(None).problem
    assert not copies.running[B].sync().problem
    copies.start(C)
    copies.settle()
    assert files_with(OLD, copies.directory) == []
    assert [one.status().gaps for one in copies.running.values()] == [[(1, 2)]] * 3


def test_a_copy_is_not_built_on_a_disk_without_space_for_it(copies, monkeypatch):
    monkeypatch.setattr(fetcher, "STORAGE_SECONDS", 0.02)
    copies.start(A)
    copies.work.run(10)
    copies.compact()
    with monkeypatch.context() as patched:
        patched.setattr(disk_space, "free_bytes", lambda path: 0)
        second = copies.start(B)
        wait_for(lambda: "no space left" in second.status().problem or None, "the problem")
        assert (second.status().revision, copies.store(A).status().parts) == (1, 0)
    copies.settle()
    assert rows_and_gaps(copies, B) == rows_and_gaps(copies, A)


def test_an_erasure_in_a_stopped_cluster_covers_its_copies_here_and_later_the_others(copies, tmp_path):
    for name in (A, B, C):
        copies.start(name)
    copies.put(b"/a", OLD)
    copies.put(b"/a", NEW)
    copies.settle()
    copies.stop()
    pin = NodePin(hostname="far", address="10.0.0.9")
    listed = tuple(HistoryCopy(name=name, pin=pin) for name in (A, B, C))
    state_file.save(copies.directory, msgspec.structs.replace(copies.spec(A), history_copies=listed))
    (copies.directory / C).rename(tmp_path / C)
    reply = erase._in_directory(EraseRequest(key=b"/a"), str(tmp_path), copies.directory.name)
    assert [place.partition(",")[0] for place in reply.other_places] == ["history-3 on 10.0.0.9"]
    assert files_with(OLD, copies.directory) == []
    (tmp_path / C).rename(copies.directory / C)
    assert not copies.start(A).sync().problem
    assert not copies.start(C).sync().problem
    assert files_with(OLD, copies.directory) == []


def test_a_damaged_part_is_not_copied_and_its_source_is_told(copies):
    copies.start(A)
    copies.work.run(30)
    copies.settle()
    copies.store(A).seal()
    (part,) = (copies.directory / A / "parts").iterdir()
    part.chmod(0o600)
    with part.open("r+b") as file:
        file.seek(100)
        file.write(b"damage")
    copies.start(B)
    wait_for(lambda: copies.running[A].status().damage or None, "the source to find the damage")
    copies.settle()
    assert len(all_rows(copies.store(A))) == len(copies.work.changes)
    assert rows_and_gaps(copies, B) == rows_and_gaps(copies, A)


def test_only_the_active_copy_makes_backups_and_every_copy_gets_its_audit_records(
    copies, tmp_path, monkeypatch
):
    monkeypatch.setattr(service, "TAKEOVER_SECONDS", 0.0)
    copies.settings = {"audit_bytes": 1 << 20}
    first, second = copies.start(A), copies.start(B)
    copies.put(b"/a", b"1")
    copies.configure(backups=BackupPlan(directory=str(tmp_path / "backups"), every_seconds=3600))
    wait_for(lambda: first.status().backup.revision or None, "a backup of the active copy")
    first.note_requests(RequestsNote("gateway0", [(1, "ann", "here", "Put", b"/a", b"", 1, 1, 1, "OK")]))
    assert second.status().backup is None
    copies.put(b"/a", b"2")
    copies.stop(A)
    wait_for(lambda: second.status().backup is not None, "the failover")
    assert read_backups(tmp_path / "backups")[0][0].revision == 2
    assert second._opened.requests_now().rows["user_name"].to_pylist() == ["ann"]

    (copies.directory / B / "parts" / "mine.txt").write_text("not etcray's")
    second.discard()
    left = [str(path.relative_to(copies.directory / B)) for path in (copies.directory / B).rglob("*.*")]
    assert sorted(left) == ["parts/mine.txt", "requests/tail.arrow"]
