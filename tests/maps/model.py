"""A seeded model of a job with `storage`: real drivers, files and stores, without Ray and without threads.

Every request to the folder or the store is a step. At a drawn step a driver is killed, or the request fails
before or after its effect, or the driver stands still while another run takes over, also through another
store. Between runs the store is restored or emptied, and the folder is moved or copied. No call of the
function gives the same result twice, so a result that is lost or computed again shows. The rules:

1. A result that a run has returned, or that is in a finished file when a run begins, is not computed again.
   The first never changes.
2. A file is removed only if each of its items has a result in another finished file, or after a restart.
3. `map_files` and `map_results` have each result once. So has the folder after a finished run, in one schema.

    python -m tests.maps.model FIRST_SEED COUNT
"""

from __future__ import annotations

import itertools
import random
import shutil
import sys
import tempfile
import warnings
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import lru_cache
from pathlib import Path
from types import SimpleNamespace

import pyarrow
import pytest
from pyarrow import parquet

from etcray.client import UnavailableError
from etcray.maps import MapError, records
from etcray.maps.folder import folders, writer
from etcray.maps.opening import inputs
from etcray.maps.running import driver, outputs
from etcray_storage.errors import Code
from tests.client.objects.inline import InlinePool, InlinePrograms
from tests.gateway.serving import ServingGateway

ITEMS = 12
KEYS = "/etcray/maps/"


class Killed(BaseException):
    """From its first raise on, the run changes neither the store nor a file, as after SIGKILL."""


class InlineThread:
    def __init__(self, *_):
        pass

    def submit(self, function, *arguments):
        future = Future()
        try:
            future.set_result(function(*arguments))
        except (Exception, Killed) as error:
            future.set_exception(error)
        return future

    def shutdown(self):
        pass


@lru_cache(256)
def rows_of(data):
    """Items and results, as any reader of Parquet finds them."""
    rows = parquet.ParquetFile(pyarrow.BufferReader(data)).read(use_threads=False).to_pylist()
    return [(int(row.get("item_key", row.get("item_index"))), row["call"]) for row in rows]


def rows_in(paths):
    return [row for path in paths for row in rows_of(Path(path).read_bytes())]


def finished_in(folder):
    found = {}
    for path in Path(folder).glob("*.parquet"):
        with suppress(pyarrow.ArrowInvalid):
            found[path.name] = rows_in([path])
    return found


class Model:
    def __init__(self, seed, endpoints, directory):
        self.random = random.Random(seed)
        self.stores = [InlinePrograms(one) for one in endpoints]
        self.places = (Path(directory) / str(number) for number in itertools.count())
        self.storage = next(self.places)
        self.has_keys = self.random.random() < 0.5
        self.version, self.calls, self.returned = 1, itertools.count(), {}
        self.running, self.steps, self.backups = [], 0, [{}]
        self.is_restarting = False

    def patch(self, patches):
        patches.setattr(driver, "Pool", InlinePool)
        patches.setattr(driver, "BATCH_ITEMS_MAX", 3)
        patches.setattr(inputs, "READ_SECONDS_MAX", self.random.choice([0, 1e6]))
        patches.setattr(outputs, "HELD_ITEMS_MAX", 1)
        patches.setattr(outputs, "ThreadPoolExecutor", InlineThread)
        patches.setattr(writer, "SMALL_FILES_MAX", self.random.choice([2, 3, 60]))
        patches.setattr(writer, "FILE_BYTES", self.random.choice([300, 10**6]))
        patches.setattr(folders, "_sync", lambda *_: None)
        remove = self.as_step(self.checked(folders.remove))
        patches.setattr(folders, "remove", lambda folder, names: [remove(folder, [one]) for one in names])
        for name in ("write", "listing", "parsed"):
            patches.setattr(folders, name, self.as_step(getattr(folders, name), is_write=name == "write"))
        for name in ("define", "change_files", "write"):
            patches.setattr(records, name, self.as_step(getattr(records, name), is_store=True))

    def checked(self, remove):
        def call(folder, names):
            files = finished_in(folder)
            gone = {item for name in names for item, _ in files.pop(name, [])}
            kept = {item for rows in files.values() for item, _ in rows}
            is_set_aside = (Path(folder) / folders.SET_ASIDE / f"{names[0]}.bin").exists()
            assert gone <= kept or self.is_restarting or is_set_aside, f"{names} held the only results"
            remove(folder, names)

        return call

    def as_step(self, request, *, is_write=False, is_store=False):
        def call(*arguments, **options):
            if not self.running:
                return request(*arguments, **options)
            run = self.running[-1]
            run.steps += 1
            if run.is_dead:
                raise Killed
            if run.steps != run.at:
                return request(*arguments, **options)
            if run.fault in ("pause", "pause and kill"):
                run.successor = self.run(may_pause=False, fault=self.random.choice([None, "none"]))
                result = request(*arguments, **options)
                run.is_dead = run.fault == "pause and kill"
                return result
            if is_write and arguments[2] and run.fault == "truncate":
                request(*arguments[:2], arguments[2][: self.random.choice([0, 50])])
            elif run.fault == "fail late" and not is_store:
                request(*arguments, **options)
            run.is_dead = run.fault == "kill"
            failure = UnavailableError(Code.UNAVAILABLE, "injected") if is_store else MapError("injected")
            raise Killed if run.is_dead else failure

        return call

    def compute(self, item):
        """The schema widens with the items."""
        optional = {"extra": {"x": 0.5 if item % 2 else 1}} if item > 6 else {}
        return {"call": next(self.calls), "note": None if item < 4 else "text", **optional}

    def run(self, *, may_pause=True, fault=None, at=None):
        faults = [
            "kill",
            "fail",
            "fail late",
            "truncate",
            "none",
            *["pause", "pause and kill"] * 2 * may_pause,
        ]
        run = SimpleNamespace(
            steps=0, is_dead=False, successor=None, fault=fault or self.random.choice(faults)
        )
        run.at = 0 if run.fault == "none" else at or self.random.randint(1, self.random.choice([25, 60]))
        is_partial = self.has_keys and not fault
        items = (
            self.random.sample(range(ITEMS), self.random.randint(6, ITEMS)) if is_partial else range(ITEMS)
        )
        jobs, version, outer = self.random.choice(self.stores), self.version, list(self.running)
        files = {} if self.is_restarting else finished_in(self.storage / "j")
        had = {item for rows in files.values() for item, _ in rows}

        def function(item):
            assert item not in had, f"item {item} was in a file, and is computed again"
            return self.compute(item)

        options = {"name": "j", "version": version, "key": int if self.has_keys else None, "progress": False}
        options |= {"storage": self.storage, "on_change": "restart" if self.is_restarting else "error"}
        self.running.append(run)
        try:
            for item, result in jobs.imap(function, iter(items), **options):
                assert self.returned.setdefault(item, result) == result, f"item {item} has another result"
            run.is_finished = True
        except (Killed, UnavailableError):
            run.is_finished = False
        except MapError as error:
            was_paused = run.fault.startswith("pause") and run.steps >= run.at
            if "injected" not in str(error) and not was_paused:
                raise
            run.is_finished = False
        finally:
            self.running.clear()
        if run.successor and run.successor.is_finished and not run.is_dead:
            self.check_once()
        if run.is_finished and not outer and (run.fault == "none" or run.steps < run.at):
            self.is_restarting = False
            self.check_finished(jobs, items)
        self.check_readers(jobs)
        self.running += outer
        return run

    def check_readers(self, jobs):
        with jobs.client() as kv:
            job = records.decoded(kv.get(KEYS + "j/job"), records.Definition)
        if job is None or job.folder != str(self.storage / "j") or self.is_restarting:
            return
        listed = rows_in(jobs.map_files("j"))
        stored = [(int(item), result) for item, result in jobs.map_results("j")]
        assert (len(listed), len(stored)) == (len(dict(listed)), len(dict(stored)))
        assert {(item, result["call"]) for item, result in self.returned.items()} <= set(listed)
        assert all(dict(stored)[item] == result for item, result in self.returned.items())

    def check_once(self):
        paths = sorted(map(str, (self.storage / "j").glob("*.parquet")))
        rows = rows_in(paths)
        assert len(rows) == len(dict(rows)), "the folder has a result twice"
        return paths, rows

    def check_finished(self, jobs, items):
        paths, rows = self.check_once()
        assert set(items) <= dict(rows).keys()
        assert paths == sorted(jobs.map_files("j"))
        assert len({parquet.read_schema(path) for path in paths}) == 1
        with jobs.client() as kv:
            assert sum(file["rows"] for file in kv.dict(KEYS + "j/files/").values()) == len(rows)

    def change_store(self, backup=None):
        with self.random.choice(self.stores).client() as kv:
            self.backups.append({pair.key: pair.value for pair in kv.get_prefix(KEYS) if not pair.lease})
            kv.delete(KEYS, prefix=True)
            for key, value in (self.random.choice(self.backups) if backup is None else backup).items():
                kv.put(key, value)

    def change_place(self):
        before, self.storage = self.storage, next(self.places)
        if before.exists():
            self.random.choice([shutil.move, shutil.copytree])(before, self.storage)

    def restart(self):
        """The user repeats the call until it ends."""
        self.version, self.is_restarting, self.returned = self.version + 1, True, {}
        self.run(may_pause=False)
        self.run(fault="none")

    def play(self):
        for _ in range(self.random.randint(2, 5)):
            events = [self.run] * 5 + [self.change_store] * 2 + [self.change_place, self.restart]
            self.random.choice(events)()
            self.run()
        self.run(fault="none")


def played(seed, endpoints, play=Model.play):
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patches:
        model = Model(seed, endpoints, directory)
        for jobs in model.stores:
            with jobs.client() as kv:
                kv.delete(KEYS, prefix=True)
        model.patch(patches)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*(moves to _set_aside|were copied to)", RuntimeWarning)
            return play(model)


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    warnings.simplefilter("error", RuntimeWarning)
    with ExitStack() as stack:
        servers = [stack.enter_context(ServingGateway()).address for _ in range(2)]
        for seed in range(first, first + count):
            print(f"\rseed {seed}", end="", flush=True)
            played(seed, servers)
    print()
