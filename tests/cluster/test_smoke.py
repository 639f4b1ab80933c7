"""The real cluster of the README's test command."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.quick]


def test_a_put_reaches_a_watcher_and_the_history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The environment is that of another Ray's head, whose state must stay untouched."""
    monkeypatch.setenv("RAY_gcs_storage", "rocksdb")
    monkeypatch.setenv("RAY_gcs_storage_path", str(tmp_path / "other-ray"))
    with (
        Cluster.launch(nodes=1, name="smoke", data_dir=str(tmp_path), listen="127.0.0.1:0") as cluster,
        cluster.client(timeout=60) as client,
    ):
        with client.watch("greeting") as watch:
            revision = client.put("greeting", "hello").revision
            batch = watch.next_batch(timeout=60)
        assert batch is not None
        assert [(event.kv.mod_revision, event.kv.text) for event in batch.events] == [(revision, "hello")]
        rows = client.sql("SELECT mod_revision, key_text, value_text FROM history").fetchall()
        assert rows == [(revision, "greeting", "hello")]
    assert not (tmp_path / "other-ray").exists()
