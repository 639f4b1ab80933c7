"""The decisions of `--auto-restore`, and the data that it prepares, without Ray."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from etcray.config.option_table import LaunchOptions, options_from
from etcray.config.options import check_options, in_force
from etcray.errors import OptionsError
from etcray.launching.facts import Action
from etcray.launching.inspection import gathering
from etcray.launching.launch import checked
from etcray.launching.preparation import auto_restore, restoring
from etcray.launching.rules.wording import notes_of
from etcray.protocol.spec import ClusterSpec
from etcray_storage.backup import Point
from etcray_storage.backup.choosing import find
from etcray_storage.backup.manifests import Users, path_of
from etcray_storage.backup.writing import Content, Origin
from etcray_storage.errors import DataDirectoryError
from etcray_storage.history import erasing
from etcray_storage.history.rows import ROWS_SCHEMA
from etcray_storage.lineage import first_revision
from tests.history.model import Model, open_store
from tests.launching.steps import after_silence, with_stored
from tests.storage.backup.test_backups import back_up, pairs_at, write_backup
from tests.storage.backup.test_restoring import tables_of
from tests.storage.bbolt.states import state_of


@pytest.fixture(autouse=True)
def stopped_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """An automatic restore does not rely on the time for its revision."""
    monkeypatch.setattr("etcray_storage.lineage.REVISIONS_PER_MS", 0)


def options_in(tmp_path: Path, **more: object):
    given = {"name": "jobs", "nodes": 1, "data_dir": tmp_path / "data", "backup_dir": tmp_path / "b"}
    return options_from({**given, "auto_restore": True, **more})


def new_spec(tmp_path: Path) -> ClusterSpec:
    """As a launch has it when all disks are empty."""
    shutil.rmtree(tmp_path / "data", ignore_errors=True)
    options, directory = options_in(tmp_path), tmp_path / "data" / "jobs"
    directory.mkdir(parents=True)
    return in_force(restoring.founded_by_first(checked(options, directory)[1]), options, directory)


def restore(tmp_path: Path) -> ClusterSpec:
    return auto_restore.restore(
        new_spec(tmp_path), tmp_path / "data" / "jobs", [], LaunchOptions(), lambda line: None
    )


def should_restore(options) -> bool:
    return after_silence(gathering.of_options(options, Path(options.data_dir))).action is Action.RESTORE


def test_only_an_empty_location_leads_to_a_new_cluster(store, tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match=r"does not exist\. Mount it"):
        should_restore(options_in(tmp_path))
    (tmp_path / "b").mkdir()
    assert not should_restore(options_in(tmp_path))
    with pytest.raises(OptionsError, match="--must-exist forbids"):
        should_restore(options_in(tmp_path, must_exist=True))
    back_up(store, tmp_path / "b", 1)
    assert should_restore(options_in(tmp_path, must_exist=True))
    with pytest.raises(OptionsError, match="has the backups of 'jobs', not of 'other'"):
        should_restore(options_in(tmp_path, name="other"))
    path_of(tmp_path / "b", 1).write_text("half")
    assert should_restore(options_in(tmp_path))
    with pytest.raises(DataDirectoryError, match="is damaged"):
        restore(tmp_path)
    path_of(tmp_path / "b", 1).unlink()
    with pytest.raises(DataDirectoryError, match="has parts of a backup, but no manifest"):
        should_restore(options_in(tmp_path))


@pytest.mark.parametrize("more", [{"backup_dir": "off"}, {"backup_dir": None}, {"from_backup": "b"}])
def test_options_that_contradict_it(tmp_path: Path, more: dict[str, object]) -> None:
    with pytest.raises(OptionsError, match="--auto-restore"):
        check_options(options_in(tmp_path, **more))


@pytest.mark.slow
def test_revisions_rise_even_if_no_cluster_lives_to_make_a_backup(tmp_path: Path) -> None:
    (tmp_path / "b").mkdir()
    created = new_spec(tmp_path)
    auto_restore.create(created)
    revision = 1
    for _ in range(2):
        revision = first_revision(revision, 0)
        with tables_of(restore(tmp_path)) as stored:
            assert state_of(stored, 0).revision == revision
    with pytest.raises(OptionsError, match=r"(?s)is out of date: .* was superseded by.*another --data-dir"):
        after_silence(with_stored(created, tmp_path))


@pytest.mark.slow
def test_the_first_backup_of_a_restored_cluster_is_complete(model: Model, tmp_path: Path) -> None:
    """With users, and with the redacted values that the history lacks."""
    model.change({b"/secret": b"current"})
    store = open_store(tmp_path / "history")
    store.append(model.batch(1, model.revision))
    erasing.adopt(store, (), [b"/secret"], now_ms=1)
    erasing.erase_due(store)
    values = model.batch(model.revision - 1, model.revision).rows.cast(ROWS_SCHEMA)
    content = Content(Origin("jobs", "cafe"), store.snapshot(), 1, (), Users(revision=7), [values])
    write_backup(tmp_path / "b", content)
    store.close()
    restore(tmp_path)
    with tables_of(restore(tmp_path)) as stored:
        assert state_of(stored, 0).pairs[first_revision(first_revision(1, 0), 0)] == pairs_at(
            model, model.revision
        )
    assert find(tmp_path / "b", Point(), str).newest.users.revision == 7
    assert restore(tmp_path).history.redact == ("/secret",)
    for words, kept in ((["/other"], ("/other", "/secret")), (["/secret=off"], ())):
        options = LaunchOptions(history_redact=words)
        spec = auto_restore.restore(new_spec(tmp_path), tmp_path / "data" / "jobs", [], options, str)
        assert spec.history.redact == kept


def test_a_restore_says_whether_scheduled_backups_will_work(store, tmp_path: Path) -> None:
    back_up(store, tmp_path / "b", 5_000)
    told: list[str] = []
    for name in ("other", "jobs"):
        options = options_in(tmp_path, name=name, auto_restore=False, from_backup=str(tmp_path / "b"))
        told += notes_of(after_silence(gathering.of_options(options, tmp_path)))[-1:]
    assert told[0].startswith("warning: scheduled backups will fail")
    assert told[1].startswith("this cluster takes over the backups")


@pytest.mark.parametrize("is_automatic", [False, True])
def test_data_of_another_cluster_is_named_as_the_reason_for_no_restore(store, tmp_path, is_automatic) -> None:
    back_up(store, tmp_path / "b", 5_000)
    spec = new_spec(tmp_path)
    facts = gathering.of_options(options_in(tmp_path, auto_restore=is_automatic), tmp_path / "data" / "jobs")
    facts = facts._replace(disks=facts.disks._replace(stored=spec))
    told = "\n".join(notes_of(after_silence(facts)))
    assert "scheduled backups will fail" in told
    delete = f"`etcray delete --name jobs --data-dir {tmp_path / 'data'}`"
    for words in ("nothing was restored, because", "another --data-dir", delete):
        assert (words in told) == is_automatic
