"""A member finds out what takes the space on its disk."""

from __future__ import annotations

from pathlib import Path

import msgspec

from etcray.member.maintenance.disk_use import measure
from etcray.protocol.spec import BackupPlan, HistorySpec, Timing
from etcray_storage.protocol.limits import MIB
from tests.member.local_cluster import make_spec
from tests.storage.small_disk import small_disk


def test_only_what_is_on_the_same_disk_is_named(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 64) as disk:
        files = {"c/m1/tables/a": 1, "c/m2/tables/a": 2, "c/history/parts/a": 4, "saved/a": 8, "film": 16}
        for name, mib in files.items():
            (disk / name).parent.mkdir(parents=True, exist_ok=True)
            (disk / name).write_bytes(bytes(mib * MIB))
        (tmp_path / "elsewhere/tables").mkdir(parents=True)
        (tmp_path / "elsewhere/tables/a").write_bytes(bytes(MIB))
        (disk / "c/m3").symlink_to(tmp_path / "elsewhere")
        history = HistorySpec(
            directory="", backups=BackupPlan(directory=str(disk / "saved"), every_seconds=60, keep=1)
        )
        spec = msgspec.structs.replace(make_spec(disk / "c", 1, Timing()), history=history)
        found = measure(disk / "c/m1", spec, 33 * MIB)
        assert {what: size // MIB for what, size in found.items()} == {
            "members": 3,
            "history": 4,
            "backups": 8,
            "other": 16,
        }
        assert measure(disk / "c/m1", spec, 1000 * MIB) == {}, "much free space is no reason to look"
