"""One seed: random events, and after each the invariants.

1. If a copy of the history calls its backup current, a restore gives every write that its cluster had
   acknowledged before that time, and no write that the cluster lacks. After outside damage or another
   cluster's backup, it has until its next listing to notice.
2. A restored cluster issues no revision that was issued before. A start from old disks is refused if the
   backups have later revisions.
3. No step removes the last copy of a write that its cluster lacks.
4. A superseded cluster refuses writes, and no other does.
5. Writes have the time of the clock, and a restore to a time gives the state of that time, or says why not.
6. Once the faults have ended, and an operator has done what the status says, the backup is current.
"""

from __future__ import annotations

import os
import random
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple
from unittest import mock

import pyarrow.parquet as parquet

from etcray.config.option_table import LaunchOptions, options_from
from etcray.config.options import in_force
from etcray.errors import OptionsError
from etcray.history.maintenance import backup_schedule
from etcray.history.maintenance import backups as backups_module
from etcray.launching.facts import Action
from etcray.launching.inspection import gathering
from etcray.launching.preparation import auto_restore, restoring
from etcray_storage.backup import Point, choosing, directories, writing
from etcray_storage.backup import restoring as storage_restoring
from etcray_storage.backup.choosing import Found, find
from etcray_storage.backup.directories import Directory, open_directory
from etcray_storage.backup.generations import Generation, Generations
from etcray_storage.backup.manifests import SizeChecker
from etcray_storage.backup.overview import overview_of
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history.manifest import PARTS, Part
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from etcray_storage.machine.clock import HELD_MS_MAX
from etcray_storage.recency import Recency
from tests.launching.steps import after_silence, with_stored
from tests.storage.backup.model.clusters import Copy, Members, Time, Write, with_plan
from tests.storage.backup.model.stores import Bucket, Share

EVENTS: Final = 30
COPIES_MAX: Final = 3
YEAR_MS: Final = 365 * 86_400_000


class Violation(AssertionError):
    pass


class Crash(BaseException):
    pass


class Disk(NamedTuple):
    """An image of a cluster's disks."""

    members: Members
    history: Path


class Scenario:
    def __init__(self, seed: int, top: Path) -> None:
        self.rng = rng = random.Random(seed)
        self.top = top
        self.time = Time()
        self.events: list[str] = []
        self.counts = Counter[str]()
        kind = rng.choice(("s3", "gcs", "mount point", "directory"))
        self.store = (
            Bucket(kind, self._on_request)
            if kind in ("s3", "gcs")
            else Share(top, self._on_request, keeps_mount_point=kind == "mount point")
        )
        self.plan = {"is_continuous": rng.random() < 0.7, "every_seconds": 40, "keep": rng.choice((1, 2, 9))}
        self.notice_ms = 14_000 if self.plan["is_continuous"] else 61_000
        self.events.append(f"{kind}, {self.plan}")
        self.copies: list[Copy] = []
        self.images: list[Disk] = []
        self.writes: dict[bytes, Write] = {}
        self.issued = 1
        self._names = count()
        self._failure: OSError | None = None
        self._has_vanished = self._has_lost_files = self._is_observing = False
        self._interruption: tuple[int, Callable[[], None]] | None = None
        self._busy: list[Copy] = []
        self._disturbed_ms: dict[Members, int] = {}
        self._keys: dict[Part, list[bytes]] = {}
        self._restorable: tuple[object, Found | None, set[bytes]] = None, None, set()
        self._stored: tuple[object, set[bytes]] = None, set()

    def run(self) -> None:
        actions = {
            self.write: 10, self.wait: 10, self.seal: 1, self.request_backup: 1, self.take_over: 1,
            self.restart: 1, self.fail_over: 1, self.take_image: 3, self.start_from_image: 3,
            self.lose_disks: 2, self.restore_beside: 1, self.expire: 2, self.vanish: 1, self.break_store: 1,
            self.heal: 5, self.jump_clock: 2, self.interrupt: 4,
        }  # fmt: skip
        self._auto_restore(must_exist=False)
        self._check_started()
        for action in self.rng.choices(list(actions), list(actions.values()), k=EVENTS):
            action()
            self._check_claims()
            if not self.copies:
                self._interruption = None
                self.heal()
                self._auto_restore()
            if not self.copies and self._has_lost_files:
                return
            self._check_started()
        self._end()

    def _note(self, event: str, detail: object = "") -> None:
        self.counts[event] += 1
        self.events.append(f"{self.time.now_ms % 10**8 / 1000:9.3f} {event} {detail}")

    def _new_path(self) -> Path:
        return self.top / str(next(self._names))

    def _some_copy(self) -> Iterator[Copy]:
        idle = [one for one in self.copies if one not in self._busy]
        return iter(self.rng.sample(idle, min(1, len(idle))))

    # --- the store's faults -----------------------------------------------------------------------

    def _on_request(self) -> None:
        if self._is_observing:
            return
        if self._interruption is not None:
            left, action = self._interruption
            self._interruption = (left - 1, action) if left else None
            if not left:
                action()
        if self._failure is not None:
            self.time.now_ms += 20_000 * isinstance(self._failure, TimeoutError)
            raise self._failure

    def _disturb(self, but: Members | None = None) -> None:
        for one in self.copies:
            if one.members is not but:
                self._disturbed_ms[one.members] = self.time.now_ms

    def interrupt(self) -> None:
        """Something happens between two requests of a later backup or start."""

        def crash() -> None:
            self._note("crash")
            raise Crash

        def other_writer() -> None:
            # Two copies of one disk that write one number at the same moment are a limit of the manual.
            for one in self._some_copy():
                if all(one.members.spec is not other.members.spec for other in self._busy):
                    self._overlap(one)

        action = self.rng.choice((crash, crash, other_writer, self.expire, self.vanish, self.break_store))
        self._interruption = self.rng.randrange(12), action
        self.write()
        self.wait()

    def expire(self) -> None:
        """The oldest files, as under an expiry rule, any one, or parts."""
        files = self.store.files()
        parts = [path for path in files if path.endswith(".parquet")]
        any_one = self.rng.sample(files, min(1, len(files)))
        gone = self.rng.choice((files[: self.rng.randint(1, 8)], any_one, parts[-1:], parts))
        self._note("expire", [path.rpartition("/")[2] for path in gone])
        for path in gone:
            self.store.expire(path)
        self._has_lost_files = True
        self._disturb()

    def vanish(self) -> None:
        if not self._has_vanished:
            self._note("vanish")
            self._has_vanished = True
            self.store.vanish()
            self._disturb()

    def break_store(self) -> None:
        self._failure = self.rng.choice((PermissionError("access denied"), TimeoutError("no answer")))
        self._note("break", self._failure)

    def heal(self) -> None:
        self._note("heal")
        self._failure = None
        if self._has_vanished:
            self._has_vanished = False
            self._has_lost_files |= self.store.come_back()
            self._disturb()

    def jump_clock(self) -> None:
        offsets = (YEAR_MS, -YEAR_MS, 3_600_000, -3_600_000)
        self.time.offset_ms = 0 if self.time.offset_ms else self.rng.choice(offsets)
        self._note("clock", self.time.offset_ms)
        self.write()

    # --- clusters ---------------------------------------------------------------------------------

    def write(self) -> None:
        for one in self._some_copy():
            for _ in range(self.rng.choice((1, 1, 2, 30))):
                self._put(one.members)
            self._note("write", f"{one.directory.name} at {one.members.revision}")

    def _put(self, members: Members) -> None:
        if not members.is_superseded:
            write = members.put(b"%d" % len(self.writes), self.time)
            self.writes[write.key], self.issued = write, max(self.issued, write.revision)
            if abs(write.time_ms - write.wall_ms) > HELD_MS_MAX:
                raise Violation(f"a write at {write.wall_ms} has the time {write.time_ms}")

    def wait(self, seconds: int = 0) -> None:
        until = self.time.now_ms + 1000 * (seconds or self.rng.choice((1, 4, 4, 15, self.notice_ms // 1000)))
        while (due := min(self.copies, key=lambda one: one.due_ms, default=None)) and due.due_ms <= until:
            self.time.now_ms = max(self.time.now_ms, due.due_ms)
            self._step(due)
            self._check_claims()
        self.time.now_ms = max(self.time.now_ms, until)

    def _step(self, one: Copy) -> None:
        before = one.backups.status
        with self._acting(one):
            pause = one.backups.step()
            one.due_ms = self.time.now_ms + max(1, int(pause * 1000))
            if (status := one.backups.status).problem != before.problem or status.revision != before.revision:
                self._note("status", f"{one.directory.name} {status}")

    @contextmanager
    def _acting(self, one: Copy) -> Iterator[None]:
        """The block may crash, and must remove nothing that the cluster lacks."""
        version, stored, others = self.store.version(), self._all_keys(), self._changes_by_others
        self._busy.append(one)
        try:
            yield
        except Crash:
            self._reopen(one)
        finally:
            self._busy.remove(one)
        if self.store.version() != version:
            self._disturb(but=one.members)
            lost = stored - self._all_keys() - {write.key for write in one.members.writes}
            if lost and others == self._changes_by_others:
                raise Violation(f"{one.directory.name} removed writes that its cluster lacks: {sorted(lost)}")

    @property
    def _changes_by_others(self) -> int:
        return sum(self.counts[event] for event in ("expire", "vanish", "overlap"))

    def seal(self) -> None:
        for one in self._some_copy():
            one.wait_for()
            one.store.seal()

    def request_backup(self, *, takes_over: bool = False) -> None:
        for one in self._some_copy():
            with self._acting(one):
                reply = one.backups.make(
                    self.store.location, self.rng.choice((None, 1)), takes_over=takes_over
                )
                self._note("take over" if takes_over else "request", f"{one.directory.name} {reply.problem}")

    def take_over(self) -> None:
        """An operator does not accept a loss that mounting the share would end."""
        if not self._has_vanished and self._interruption is None:
            self.request_backup(takes_over=True)

    def _open(self, members: Members, history: Path) -> Copy:
        self.copies.append(one := Copy(members, history, self.time))
        rivals = {other.members for other in self.copies}
        for rival in rivals if len(rivals) > 1 else ():
            rival.has_rival = True
        return one

    def _close(self, one: Copy) -> None:
        one.store.close()
        self.copies.remove(one)

    def _reopen(self, one: Copy) -> None:
        self._close(one)
        self._open(one.members, one.directory)

    def _stop_all(self) -> None:
        for one in list(self.copies):
            self._close(one)

    def restart(self) -> None:
        for one in self._some_copy():
            self._note("restart", one.directory.name)
            self._reopen(one)

    def fail_over(self) -> None:
        """A standby takes over. The active copy may not have noticed yet."""
        for one in self._some_copy():
            standby = self._open(one.members, self._new_path())
            standby.receipts.adopt(one.receipts.all)
            self._note("fail over", f"{one.directory.name} to {standby.directory.name}")
            self._put(one.members)
            self._interruption = self.rng.randrange(12), partial(self._overlap, standby)
            self._step(one)
            self._interruption = None
            self._close(next(other for other in self.copies if other.directory == one.directory))

    def _overlap(self, one: Copy) -> None:
        self._note("overlap")
        self._put(one.members)
        self._step(one)

    def take_image(self) -> None:
        for one in self._some_copy():
            self.images.append(Disk(one.members.copy(), shutil.copytree(one.directory, self._new_path())))
            self._note("image", f"{one.directory.name} at {one.members.revision}")

    def start_from_image(self) -> None:
        """In place of the running clusters, or beside them."""
        for image in self.rng.sample(self.images, min(1, len(self.images))):
            if self.rng.random() < 0.7 or len(self.copies) == COPIES_MAX:
                self._stop_all()
            members, told, found = image.members.copy(), [], self._restore()[0]
            members.has_rival = True
            recency = Recency(members.revision, members.users().changes)
            is_undisturbed = self._interruption is None and not self._has_vanished and not self._failure
            try:
                told += after_silence(
                    with_stored(members.spec, self.top, recency=recency, has_majority=True)
                ).notes
            except (OptionsError, Crash) as error:
                self._note("start refused", error)
                return self._auto_restore()
            is_own = found is not None and found.backup.cluster_id == members.id
            if is_own and is_undisturbed and found.revision > members.revision:
                raise Violation(f"revisions {members.revision + 1} to {found.revision} will repeat")
            one = self._open(members, shutil.copytree(image.history, self._new_path()))
            self._note("start from image", f"{one.directory.name} at {members.revision} {told}")
        return None

    def lose_disks(self) -> None:
        self._note("lose disks")
        self._stop_all()
        self._auto_restore()

    def restore_beside(self) -> None:
        if len(self.copies) < COPIES_MAX:
            self._auto_restore()

    def _auto_restore(self, *, must_exist: bool = True) -> None:
        """What `launch` does if no node has data."""
        data, told = self._new_path(), []
        given = {"name": "jobs", "nodes": 1, "data_dir": data, "backup_dir": self.store.location}
        options = options_from({**given, "auto_restore": True, "must_exist": must_exist})
        (directory := data / "jobs").mkdir(parents=True)
        facts = gathering.of_options(options, directory)
        new = restoring.founded_by_first(facts.new)
        spec = with_plan(in_force(new, options, directory), **self.plan)
        for one in self.copies:
            one.members.has_rival = True
        try:
            if after_silence(facts).action is Action.RESTORE:
                spec = auto_restore.restore(
                    spec, directory, [], LaunchOptions(accept_data_loss=self.rng.random() < 0.5), told.append
                )
            else:
                spec = auto_restore.create(spec)
        except (OptionsError, DataDirectoryError, Crash) as error:
            self._note("restore refused", error)
            return
        finally:
            self._disturb()
        history = self._new_path()
        with suppress(FileNotFoundError):
            (directory / "history").rename(history)
        with closing(HistoryStore.open(history, f"{spec.cluster_id:x}", Retention(), int)) as store:
            keys = [key for part in store.manifest.parts for key in _keys_in(history, part)]
            members = Members(spec, sorted(self.writes[key] for key in keys), store.position)
        members.has_rival = bool(self.images)
        self._open(members, history)
        self._note("restore", f"{history.name} at {members.revision}")
        if must_exist and members.revision < self.issued and not self._has_lost_files:
            raise Violation(f"revisions {members.revision + 1} to {self.issued} will repeat")

    # --- invariants -------------------------------------------------------------------------------

    @contextmanager
    def _observing(self) -> Iterator[Directory]:
        self._is_observing, staging = True, self._new_path()
        try:
            yield open_directory(self.store.true_location, staging)
        finally:
            self._is_observing = False
            shutil.rmtree(staging, ignore_errors=True)

    def _all_keys(self) -> set[bytes]:
        """The keys in all parts that a manifest names."""
        if self._stored[0] != (version := self.store.version()):
            with self._observing() as root:
                found = (self._keys_of(one) for one in Generations(root).all)
                self._stored = version, set().union(*found)
        return self._stored[1]

    def _keys_of(self, generation: Generation) -> Iterator[bytes]:
        parts, directory = {part for one in generation.backups for part in one.parts}, generation.directory
        sizes = SizeChecker(directory)
        for part in parts:
            if not sizes.check(part):
                if part not in self._keys:
                    directory.fetch(part)
                    self._keys[part] = _keys_in(directory.fetched, part)
                yield from self._keys[part]

    def _restore(self) -> tuple[Found | None, set[bytes]]:
        """The backup that a restore uses without consent to a loss, and its keys."""
        if self._restorable[0] != (version := self.store.version()):
            self._restorable = version, None, set()
            with self._observing() as root, suppress(DataDirectoryError):
                found = find(root, Point(), str)
                keys = {key for part in found.backup.parts for key in _keys_in(found.directory, part)}
                self._restorable = version, found, keys
        return self._restorable[1:]

    def _check_started(self) -> None:
        if not self.copies:
            raise Violation("a start was refused, although the store works and has lost nothing")

    def _check_claims(self) -> None:
        for one in self.copies:
            members, name = one.members, one.directory.name
            if members.is_superseded and not members.has_rival:
                raise Violation(f"{name} refuses writes, but was never superseded")
            status, disturbed_ms = one.backups.report(), self._disturbed_ms.get(members, 0)
            if not status.time_ms or status.problem or status.is_overdue:
                continue
            claimed_ms = self.time.read_at[status.time_ms]
            if status.time_ms > self.time.wall_ms():
                raise Violation(f"{name} calls a backup from the future current")
            if claimed_ms <= disturbed_ms and self._may_not_have_noticed(one):
                continue
            self.counts["claims"] += 1
            found, keys = self._restore()
            if found is None:
                raise Violation(f"{name} calls its backup current, but a restore fails")
            acknowledged = (write for write in members.writes if write.true_ms < claimed_ms)
            if missing := [write.revision for write in acknowledged if write.key not in keys]:
                raise Violation(f"{name} calls its backup current, but a restore lacks revisions {missing}")
            if keys - {write.key for write in members.writes} or members.is_superseded:
                raise Violation(f"{name} calls its backup current, but is superseded")

    def _may_not_have_noticed(self, one: Copy) -> bool:
        """A silent store holds up the steps of all copies, because the model has one thread."""
        is_recent = self.time.now_ms < self._disturbed_ms.get(one.members, 0) + self.notice_ms
        return is_recent or one.due_ms < self.time.now_ms

    def _end(self) -> None:
        self._interruption = None
        self.heal()
        self.wait(2 * self.notice_ms // 1000)
        self._check_claims()
        found = self._restore()[0]
        for one in self.copies if found and not self._has_lost_files else ():
            if not one.members.is_superseded and found.backup.cluster_id != one.members.id:
                raise Violation(f"{one.directory.name} is superseded, but accepts writes")
        for one in self.copies[1:]:
            self._close(one)
        for one in self.copies:
            if "--take-over" in one.backups.status.problem:
                self.take_over()
            self.write()
            self.wait(2 * self.notice_ms // 1000)
            status = one.backups.report()
            if status.problem or status.is_overdue or status.revision != one.members.revision:
                raise Violation(f"the backups did not recover: {status}")
            self._check_claims()
            self._check_times(one.members)
        self._stop_all()

    def _check_times(self, members: Members) -> None:
        """A time of the true clock just after one of this cluster's own writes."""
        born_at = members.spec.ancestors[-1].revision if members.spec.ancestors else 0
        own = [one for one in members.writes if one.revision > born_at and one.time_ms == one.true_ms]
        for write in self.rng.sample(own, min(2, len(own))):
            with self._observing() as root, suppress(DataDirectoryError):
                found = find(root, Point(time_ms=write.true_ms), str)
                self.counts["restores to a time"] += 1
                if found.revision != write.revision and not found.warnings and not members.has_rival:
                    raise Violation(
                        f"a restore to the time of revision {write.revision} gives {found.revision}"
                    )


def _keys_in(directory: Path, part: Part) -> list[bytes]:
    with parquet.ParquetFile(directory / PARTS / part.name) as file:
        return file.read(["key"], use_threads=False)["key"].to_pylist()


def run_seed(seed: int) -> Scenario:
    """Raises Violation, with the events as a note."""
    with tempfile.TemporaryDirectory() as top, ExitStack() as patches:
        scenario = Scenario(seed, Path(top))
        time, tokens = scenario.time, random.Random(seed)
        for module in (backup_schedule, backups_module, directories):
            patches.enter_context(mock.patch.object(module, "time", time))
        for module in (backup_schedule, backups_module, auto_restore, restoring):
            patches.enter_context(mock.patch.object(module, "wall_ms", time.wall_ms))
        no_leases = storage_restoring.RestoredLeases(0, 0)
        for patch in (
            mock.patch.object(gathering.secrets, "token_hex", lambda size: tokens.randbytes(size).hex()),
            mock.patch.object(storage_restoring, "restore_backup", return_value=no_leases),
            mock.patch.object(writing, "INLINE_BYTES_MAX", scenario.rng.choice((0, 3_000, 64_000))),
            mock.patch.object(choosing, "_now_ms", time.wall_ms),
            # These clusters send no heartbeats, so a take-over must be safe even if it misses a rival.
            mock.patch.object(backups_module, "refuse_if_owner_runs"),
            mock.patch.object(os, "fsync", int),
            mock.patch.object(gathering, "_overview_of", overview_of),  # a crash must reach this thread
            scenario.store.installed(),
        ):
            patches.enter_context(patch)
        try:
            scenario.run()
        except BaseException as error:
            error.add_note("\n".join([f"seed {seed}", *scenario.events]))
            scenario._stop_all()
            raise
        return scenario
