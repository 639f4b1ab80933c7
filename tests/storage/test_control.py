"""The control records: the rules of their changes, and their place in the state machine."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcray.protocol import logged_settings
from etcray.protocol.spec import Authority, BackupPlan, HistorySpec
from etcray_storage import errors
from etcray_storage.protocol import control
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind
from etcray_storage.protocol.control import (
    NO_LIMIT,
    AddRemovals,
    Control,
    ErasureRecord,
    Pruning,
    SetSettings,
    changed,
)
from tests.cluster.test_launch_checks import make_spec
from tests.storage.machine_driver import MachineDriver

pytestmark = pytest.mark.slow

KEYS = st.sampled_from([b"/a", b"/b", b"/c"])
ERASURES = st.builds(
    ErasureRecord,
    id=st.integers(0, 3),
    kind=st.just("erase"),
    key=KEYS,
    is_prefix=st.just(False),
    before=st.just(5),
    revision=st.just(4),
    values=st.integers(0, 2),
)
PRUNINGS = st.builds(Pruning, st.integers(0, 3), st.none())
REMOVALS = st.builds(AddRemovals, st.lists(ERASURES).map(tuple), st.lists(PRUNINGS).map(tuple))
SETTINGS = st.builds(SetSettings, st.integers(0, 4), st.binary(max_size=2), st.lists(KEYS).map(tuple))


@given(st.lists(REMOVALS | SETTINGS, max_size=12))
def test_no_change_undoes_an_erasure_or_newer_settings_and_none_counts_twice(changes):
    records = Control()
    for revision, change in enumerate(changes, 1):
        before, records = records, changed(records, change, revision, 0)
        assert {one.identity for one in before.erasures} <= {one.identity for one in records.erasures}
        assert (records.version > before.version) == (records != before)
        assert changed(records, change, revision + 1, 1) is records
        if isinstance(change, SetSettings) and change.base >= before.settings_version:
            assert {one.key for one in records.erasures if one.is_in_force} == set(change.redact)
            ends = {one.before for one in records.erasures if one not in before.erasures}
            assert ends <= {NO_LIMIT, revision + 1}
        else:
            assert records.settings == before.settings
        assert control.decode_control(control.encode(records)) == records


def test_the_records_use_no_revision_are_in_no_hash_survive_a_restart_and_no_client_can_change_them():
    drivers = [MachineDriver(), MachineDriver()]
    for driver, prefix in zip(drivers, (b"/a", b"/b"), strict=True):
        command = control.encode(SetSettings(0, prefix, (prefix,)))
        assert driver.apply_command(CommandKind.CONTROL, command).errors == [errors.MALFORMED_REQUEST.number]
        driver.apply_batches(Batch(INTERNAL_SESSION, 1, 0, bytes([CommandKind.CONTROL]), [command]))
        stored = driver.machine.control
        driver.restart()
        assert (driver.machine.control, stored.settings, driver.revision) == (stored, prefix, 1)
    assert drivers[0].machine.state_hash == drivers[1].machine.state_hash


def test_the_log_has_no_credentials_of_the_backups_and_no_secret_of_the_cluster(tmp_path):
    plan = BackupPlan(directory="s3://key:hunter2@bucket/path", every_seconds=60)
    spec = msgspec.structs.replace(make_spec(tmp_path), history=HistorySpec(directory="/h", backups=plan))
    spec = msgspec.structs.replace(spec, token="0f" * 16, authority=Authority("certificate", "hunter2"))
    command = logged_settings.command_for(spec, writer=1)
    assert b"hunter2" not in command
    assert spec.token.encode() not in command
    outdated = msgspec.structs.replace(spec, history=HistorySpec(directory="/h"), authority=None)
    assert logged_settings.with_logged(outdated, 0, control.decode_change(command).settings) == spec
