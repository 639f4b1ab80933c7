"""`etcray history export` never replaces a file, and reports overlaps and gaps."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcray.cli.history import export as history_export
from etcray.errors import CommandFailedError
from etcray_storage.history.retention import Retention
from etcray_storage.history.store import HistoryStore
from tests.history.model import ask, table_of

pytestmark = pytest.mark.slow


@pytest.fixture
def export(store: HistoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The command, with its queries answered by the store in this process."""

    def answer(_client, sql, parameters, _asked):
        found = ask(store, sql, *parameters)
        return SimpleNamespace(revision=found.revision, arrow=lambda: table_of(found))

    monkeypatch.setattr(history_export, "ask", answer)
    at = SimpleNamespace(client=lambda: nullcontext(SimpleNamespace(timeout=9)), answer=lambda *_: None)
    return lambda first, last: history_export.export(
        str(tmp_path / "out"), first, last, 1_000, at, show_secrets=False
    )


def test_an_export_can_be_repeated_but_replaces_nothing(export, tmp_path: Path, capsys) -> None:
    export(1, 20)
    (file,) = (tmp_path / "out").glob("*.parquet")
    export(1, 20)
    export(21, 30)
    assert "Warning" not in capsys.readouterr().err
    export(15, 20)
    assert f"Warning: this export overlaps {file.name}:" in capsys.readouterr().err
    other = (tmp_path / "out" / "history-000000000021-000000000030.parquet").read_bytes()
    for content in (other, b"mine"):
        file.write_bytes(content)
        with pytest.raises(CommandFailedError, match="exists with other content"):
            export(1, 20)
        assert file.read_bytes() == content


def test_a_range_that_retention_dropped_is_reported(export, store: HistoryStore, tmp_path, capsys) -> None:
    store.retention = Retention(revisions=14)
    store.forget()
    export(2, 3)
    assert not any((tmp_path / "out").glob("*.parquet"))
    assert "lacks revisions 2 to 3:" in capsys.readouterr().err
    export(41, 50)
    assert "Warning" not in capsys.readouterr().err
