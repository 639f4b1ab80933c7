"""A schedule finds damage in any part within a week, and replaces the part."""

from __future__ import annotations

import random
from pathlib import Path
from unittest import mock

import pytest

from etcray.config.option_table import options_from
from etcray.config.options import in_force
from etcray.history.maintenance import backup_schedule, backups
from etcray.launching.inspection import gathering
from etcray_storage.backup.directories import open_directory
from etcray_storage.backup.manifests import Checker, read_backups
from etcray_storage.backup.verifying import PERIOD_MS
from tests.storage.backup.model.clusters import Copy, Members, Time, with_plan
from tests.storage.backup.model.stores import Bucket

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(4))
def test_damage_of_the_right_size_is_repaired_within_a_week(seed: int, tmp_path: Path, monkeypatch) -> None:
    """Also in an idle cluster, and although the history restarts."""
    draw, time, bucket = random.Random(seed), Time(), Bucket("s3", lambda: None)
    options = options_from({"name": "jobs", "nodes": 1, "data_dir": tmp_path, "backup_dir": bucket.location})
    spec = in_force(gathering.of_options(options, tmp_path).new, options, tmp_path)
    members = Members(with_plan(spec, is_continuous=bool(seed % 2)), [], 1)
    for module in (backup_schedule, backups):
        monkeypatch.setattr(module, "time", time)
        monkeypatch.setattr(module, "wall_ms", time.wall_ms)
    with bucket.installed(), mock.patch("os.fsync", int):
        copy = Copy(members, tmp_path / "history", time)
        for number in range(3):
            members.put(b"%d" % number, time)
            copy.wait_for()
            copy.store.seal()
        copy.backups.step()
        path = draw.choice([one for one in bucket.files() if one.endswith(".parquet")])
        content, version = bucket._objects[path]
        bucket._objects[path] = bytes(len(content)), version
        warnings = ""
        for _ in range(8):
            time.now_ms += PERIOD_MS // 8
            if seed >= 2:
                copy.backups.step()
                warnings += copy.backups.status.warning
                copy.store.close()
                copy = Copy(members, tmp_path / "history", time)
            for _ in range(2):
                time.now_ms += 61_000
                copy.backups.step()
                warnings += copy.backups.status.warning
        directory = open_directory(bucket.location, tmp_path / "staging")
        assert not Checker(directory).why_damaged(read_backups(directory)[0][-1])
        assert path.rpartition("/")[2] in warnings
        copy.store.close()
