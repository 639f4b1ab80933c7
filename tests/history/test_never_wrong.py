"""Seeded runs of imports, writes, compaction, pruning, erasure, restores and changed permissions.

Every reader's answer equals the model's, or the reader says that it cannot be known. An answer that the model
knows to be complete must come without a warning or an error.
"""

from __future__ import annotations

import random
import time
from contextlib import ExitStack, suppress
from datetime import UTC, datetime

import duckdb
import pytest

from etcray.addons.migration.migrator import Migration
from etcray.client import AccessDeniedError, Client, HistoryChangedError, HistoryGapError, SqlError
from etcray.config.option_table import LaunchOptions
from etcray.errors import CommandFailedError
from etcray.launching.preparation.restoring import BackupMoment
from etcray.protocol.erasing import EraseRequest
from tests.gateway.serving import ServingGateway
from tests.history.served import serving
from tests.storage.backup.test_restoring import restore
from tests.suites import seeds

pytestmark = pytest.mark.slow

KEYS = [f"/{group}/{number}" for group in "ab" for number in range(2)]
STEPS = ("write", "compact", "prune", "erase", "back_up", "restore", "permit")


class World:
    def __init__(self, directory, seed):
        self.directory, self.random = directory, random.Random(seed)
        self.changes = []
        """(revision, key, value or None)."""
        self.moments = []
        """(time, revision, the true state then)."""
        self.erased, self.prefix, self.restores = set(), "/a/", 0
        self.complete_after = self.known_from = 0
        """The model is sure that the history has all later changes, and the states of later moments."""
        self.exported, self.export_is_foreign, self.exports = 0, False, 0
        self.position, self.fed = {"since": 0}, []
        self.stack = ExitStack()
        self.served = self.stack.enter_context(serving(directory / "first"))

    @property
    def revision(self):
        return self.changes[-1][0]

    def state(self, revision, prefix="/"):
        newest = {key: value for at, key, value in self.changes if at <= revision and key.startswith(prefix)}
        return {key: value for key, value in newest.items() if value is not None}

    def log_in(self):
        address = self.served.gateway.address
        self.root, self.ann = (
            self.stack.enter_context(Client(address, user=name, password=name, timeout=60))
            for name in ("root", "ann")
        )

    # --- what happens -----------------------------------------------------------------------------

    def migrate(self):
        """Twice, so that the second copy deletes and overwrites."""
        with ServingGateway() as gateway, Client(gateway.address, timeout=60) as source:
            for _ in range(2):
                self.write(source)
                source.compact(self.revision)
                with Migration(source, self.served.kv, lambda _: None) as migration:
                    migration.copy(overwrite=True)
        self.complete_after, self.known_from = self.revision, len(self.moments)
        auth = self.served.kv.auth
        for name in ("root", "ann"):
            auth.add_user(name, name)
            auth.add_role(name)
            auth.grant_role(name, name)
        auth.grant_permission("ann", "read", self.prefix, prefix=True)
        auth.enable()
        self.log_in()

    def write(self, client=None):
        client = client or self.root
        for _ in range(self.random.randrange(3, 6)):
            key, value = self.random.choice(KEYS), f"{self.random.getrandbits(40):x}"
            if self.changes and key in self.state(self.revision) and self.random.random() < 0.3:
                self.changes.append((client.delete(key).revision, key, None))
            else:
                self.changes.append((client.put(key, value).revision, key, value))
            time.sleep(0.003)  # commit times are in milliseconds
            self.moments.append((datetime.now(UTC), self.revision, self.state(self.revision)))
            time.sleep(0.003)

    def compact(self):
        self.root.compact(self.revision)

    def prune(self):
        self.root.sql("SELECT 1")
        self.served.service._opened.store.seal()
        self.write()
        self.root.sql("SELECT 1")
        assert not self.served.service.prune(1).problem
        self.complete_after, self.known_from = self.revision, len(self.moments) - 1
        self.write()

    def erase(self):
        key = self.random.choice(KEYS)
        assert not self.served.service.erase(EraseRequest(key=key.encode(), is_prefix=False)).problem
        self.erased |= {value for _, changed, value in self.changes if changed == key}

    def back_up(self):
        self.backups = self.directory / f"backups{self.restores}"
        self.backed_up = self.served.service.backup(str(self.backups)).revision
        self.complete_in_backup = self.complete_after

    def restore(self):
        if self.backups.name != f"backups{self.restores}":
            self.back_up()
            self.write()
            self.check_feed()
        self.stack.close()
        self.restores += 1
        target = self.directory / f"restored{self.restores}"
        reusing = LaunchOptions(bump_revision=0)
        spec, _ = restore(BackupMoment(str(self.backups)), target, reusing, cluster_id=self.restores)
        self.served = self.stack.enter_context(serving(target, spec=spec))
        self.changes = [change for change in self.changes if change[0] <= self.backed_up]
        self.complete_after, self.known_from = self.complete_in_backup, len(self.moments)
        self.export_is_foreign |= self.exported > self.backed_up
        self.log_in()
        self.prefix = self.root.auth.role("ann").permissions[0].key.decode()

    def permit(self):
        self.root.auth.revoke_permission("ann", self.prefix, prefix=True)
        self.prefix = "/b/" if self.prefix == "/a/" else "/a/"
        self.root.auth.grant_permission("ann", "read", self.prefix, prefix=True)

    # --- what readers say -------------------------------------------------------------------------

    def assert_equal(self, found, expected):
        """An erased value is NULL."""
        assert [row[:-1] for row in found] == [row[:-1] for row in expected]
        for row, true in zip(found, expected, strict=True):
            assert row[-1] == true[-1] or (row[-1] is None and true[-1] in self.erased)

    def check_tables(self, ask, prefix, is_export=False):
        """`ask` returns None if it says that the answer is unknown."""
        revision = self.random.randrange(1, self.revision + 1)
        place = self.random.randrange(len(self.moments))
        moment, revision_then, then = self.moments[place]
        # An export has the times of its own rows only, so one of them must show that a time is after a gap.
        is_placed = not is_export or any(
            self.complete_after <= at <= revision_then and key.startswith(prefix)
            for at, key, _ in self.changes
        )
        pairs = "SELECT key_text, value_text FROM {} ORDER BY 1"
        changes = """SELECT mod_revision, key_text, CASE op WHEN 'put' THEN value_text END FROM history
            WHERE mod_revision > ? ORDER BY 1"""
        for sql, parameter, expected, is_known in (
            (
                pairs.format("kv_at(?)"),
                revision,
                self.state(revision).items(),
                revision >= self.complete_after,
            ),
            (pairs.format("kv_as_of(?)"), moment, then.items(), place >= self.known_from and is_placed),
            (
                changes,
                revision,
                [one for one in self.changes if one[0] > revision],
                revision >= self.complete_after,
            ),
        ):
            found = ask(sql, parameter)
            assert found is not None or not is_known, (sql, parameter)
            if found is not None:
                self.assert_equal(found, sorted(row for row in expected if row[-2].startswith(prefix)))

    def check_sql(self):
        for client, prefix in ((self.root, "/"), (self.ann, self.prefix)):

            def ask(sql, parameter, client=client):
                try:
                    result = client.sql(sql, [parameter])
                except SqlError as error:
                    if error.reason != "retention":
                        raise
                    return None
                return None if result.warning else result.fetchall()

            self.check_tables(ask, prefix)

    def check_export(self):
        directory = self.directory / f"export{self.exports}"
        if self.export_is_foreign or (self.exported and self.exported_prefix != self.prefix):
            before = {path: path.read_bytes() for path in directory.iterdir()}
            with pytest.raises(CommandFailedError, match=r"before a restore|other permissions"):
                self.ann.duckdb(directory)
            assert {path: path.read_bytes() for path in directory.iterdir()} == before
            self.exports, self.export_is_foreign = self.exports + 1, False
        with self.ann.duckdb(self.directory / f"export{self.exports}") as local:
            self.exported_prefix = self.prefix
            ((self.exported,),) = local.sql("SELECT coalesce(max(mod_revision), 0) FROM history").fetchall()

            def ask(sql, parameter):
                gaps = "FROM gaps WHERE last_revision >= ?"
                if "FROM history" in sql and local.execute(gaps, [parameter]).fetchall():
                    return None
                with suppress(duckdb.InvalidInputException):
                    return local.execute(sql, [parameter]).fetchall()
                return None

            self.check_tables(ask, self.prefix, is_export=True)

    def check_feed(self):
        """A consumer that saves its position, and does what each error tells it to."""
        with pytest.raises(AccessDeniedError):
            list(self.ann.changes("/", follow=False))
        while True:
            feed = self.root.changes("/", follow=False, **self.position)
            try:
                self.fed.extend((one.revision, one.key.decode(), one.text) for one in feed)
                since = feed.revision
                break
            except HistoryGapError as gap:
                assert gap.last_revision <= self.complete_after  # noqa: PT017
                since, self.fed, self.fed_after = gap.last_revision, [], gap.last_revision
                self.position = {"since": since, "cluster_id": feed.cluster_id}
            except HistoryChangedError as changed:
                since = changed.shared_revision
                self.fed = [one for one in self.fed if one[0] <= since]
                self.position, self.fed_after = {"since": since}, min(self.fed_after, since)
        self.position = {"since": since, "cluster_id": feed.cluster_id}
        self.assert_equal(self.fed, [one for one in self.changes if one[0] > self.fed_after])


@pytest.mark.parametrize("seed", seeds(1, long=8))
def test_each_answer_equals_the_models_or_says_that_it_is_unknown(tmp_path, seed):
    world = World(tmp_path, seed)
    with world.stack:
        world.migrate()
        world.back_up()
        for step in ["write", *world.random.sample(STEPS, len(STEPS)), "restore"]:
            getattr(world, step)()
            world.write()
            world.check_sql()
            world.check_feed()
            if world.random.random() < 0.6:
                world.check_export()
