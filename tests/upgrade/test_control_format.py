"""The control records of cluster version 9, as first written to a member's tables, are read.

`control_records_9.msgpack` is the state item of a cluster with the token "token". Its settings have
format 1; `settings_format_2.msgpack` has such a cluster's settings in format 2."""

from pathlib import Path

from msgspec.structs import replace

from etcray.protocol.logged_settings import with_logged
from etcray.protocol.spec import Authority, BackupPlan, ClientAuth, HistoryCopy, Intent
from etcray_storage.machine.control import PART, ControlRecords
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.protocol.control import NO_LIMIT, Pruning
from tests.cluster.test_launch_checks import make_spec


def test_they_are_read(tmp_path):
    part = ControlRecords()
    part.restore([StateItem(PART, b"", Path(__file__).with_name("control_records_9.msgpack").read_bytes())])
    records = part.value
    assert [(one.kind, one.key, one.before, one.values) for one in records.erasures] == [
        ("erase", b"/token", 5, 2),
        ("redact", b"/ended/", 8, 0),
        ("redact", b"/secrets/", NO_LIMIT, 0),
    ]
    assert (records.version, records.prunings) == (3, (Pruning(9, 1024),))
    own = replace(make_spec(tmp_path), client_auth=ClientAuth(bcrypt_cost=12))
    spec = with_logged(own, records.settings_version, records.settings)
    assert spec.client_auth == own.client_auth
    assert (spec.settings_version, spec.upkeep.quota_bytes, spec.intents) == (2, 1 << 33, (Intent(4, 3),))
    assert spec.history_copies == (HistoryCopy(name="history"), HistoryCopy(name="history-2"))
    assert spec.history_before.redact == ("/secrets/",)
    assert spec.history_before.backups == BackupPlan(directory="s3://key:secret@bucket/b", every_seconds=60)


def test_settings_of_format_2_are_read(tmp_path):
    spec = with_logged(
        make_spec(tmp_path), 1, Path(__file__).with_name("settings_format_2.msgpack").read_bytes()
    )
    assert (spec.client_tls.is_made, spec.authority) == (True, Authority("certificate", "private key"))
    assert (spec.client_auth.bcrypt_cost, spec.history.audit_bytes) == (12, 1 << 30)
    assert spec.history.backups.directory == "s3://key:secret@bucket/b"
