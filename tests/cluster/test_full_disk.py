"""A history that fills the disk: the warning, the alarm, and the command that both name."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from etcray import Cluster
from etcray.client import EtcrayError
from etcray.protocol.status import ClusterStatus
from etcray_storage.protocol.limits import MIB
from tests.storage.small_disk import fill, small_disk
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster


def etcray(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "etcray.cli", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.long(part="scenarios")
def test_the_command_in_the_alarm_frees_a_disk_that_the_history_filled(tmp_path: Path) -> None:
    name = f"full{os.getpid()}"
    with small_disk(tmp_path / "disk", 1200) as disk:
        with (
            Cluster.launch(nodes=1, name=name, data_dir=str(disk), listen="127.0.0.1:0") as cluster,
            cluster.client(60) as kv,
        ):
            for _ in range(280):
                revision = kv.put("large", os.urandom(MIB)).revision
            assert cluster.sql("SELECT count(*) FROM history").fetchall() == [(280,)]

            def status_with(free_bytes: int) -> ClusterStatus:
                """Fills again each time: the member and the history free space in the background."""
                fill(disk, leave=free_bytes)
                return cluster.status()

            def warning() -> str | None:
                return found if "history takes 28" in (found := status_with(350 * MIB).warning) else None

            assert "etcray history prune" in wait_for(warning, "the warning")
            (alarm,) = wait_for(lambda: status_with(0).alarms or None, "the alarm")
            with pytest.raises(EtcrayError, match="database space exceeded"):
                kv.put("small", "refused")
            assert "The history takes 28" in alarm.advice, cluster.status()
            done = etcray(*shlex.split(re.search("`etcray (history prune .*?)`", alarm.advice)[1]))
            assert done.returncode == 0, done.stderr
            wait_for(lambda: cluster.status().ready or None, "the end of the alarm")
            assert kv.put("small", "accepted").revision == revision + 1
            ((first, last),) = cluster.sql(
                "SELECT min(mod_revision), max(mod_revision) FROM history"
            ).fetchall()
            assert (first > 200, last) == (True, revision + 1)
            assert f"its first revision is {first}" in done.stdout
        stopped = ("history", "prune", "--name", name, "--json")
        assert "--data-dir" in etcray(*stopped, "--all").stderr
        assert "either --keep SIZE or --all" in etcray(*stopped).stderr
        assert json.loads(etcray(*stopped, "--all", "--data-dir", str(disk)).stdout)["size_bytes"] < MIB
