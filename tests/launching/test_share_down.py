"""A backup share that is down stops no start from disks, and never leads to an empty cluster."""

import errno
import os
import threading

import pytest

from etcray.config.option_table import options_from
from etcray.config.options import merged
from etcray.errors import OptionsError
from etcray.launching.facts import Action
from etcray.launching.inspection import gathering
from etcray_storage.errors import DataDirectoryError
from tests.launching import steps

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("failure", ["missing", "unmounted", "stale", "hung"])
def test_only_a_start_from_disks_goes_on(failure, tmp_path, monkeypatch):
    share, directory, is_back = tmp_path / "share", tmp_path / "data/default", threading.Event()
    given = {"backup_dir": str(share), "auto_restore": True, "must_exist": failure == "unmounted"}
    empty = gathering.of_options(options_from(given), directory)
    stored = merged(empty.new, empty.options, directory)
    real_stat = os.stat

    def stat(path, **keywords):
        if str(path).startswith(str(share)):
            if failure == "hung":
                is_back.wait()
            raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
        return real_stat(path, **keywords)

    if failure == "unmounted":
        share.mkdir()
    elif failure != "missing":
        monkeypatch.setattr(os, "stat", stat)
    if failure == "hung":
        monkeypatch.setattr(gathering, "SHARE_SECONDS", 0.05)
    try:
        start = steps.after_silence(empty._replace(disks=empty.disks._replace(stored=stored)))
        with pytest.raises((DataDirectoryError, OptionsError), match=str(share)):
            steps.after_silence(empty)
    finally:
        is_back.set()
    assert (start.action, gathering.location_of(start.spec)) == (Action.REOPEN, str(share))
