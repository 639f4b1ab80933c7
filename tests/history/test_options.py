"""The history's options, from the command line into the cluster's specification."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from etcray.config.options import LaunchOptions, merged
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, HistorySpec, compose_members, derive_cluster_id
from etcray.runtime import state_file
from etcray.support.quantities import (
    OFF,
    parse_bytes,
    parse_count,
    parse_seconds,
    show_bytes,
    show_seconds,
)


def spec_in(directory: Path) -> ClusterSpec:
    return ClusterSpec(
        name=directory.name,
        token="token",
        cluster_id=derive_cluster_id(directory.name, "token"),
        members=compose_members(directory.name, "token", str(directory), [None]),
        gateways=(),
    )


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("45s", 45), ("30m", 1_800), ("12h", 43_200), ("90D", 7_776_000), (" 2w ", 1_209_600), ("1.5h", 5_400)],
)
def test_spans_of_time_are_read(text: str, seconds: int) -> None:
    assert parse_seconds(text) == seconds


@pytest.mark.parametrize(
    ("text", "count"), [("5", 5), ("2k", 2_048), ("500M", 500 << 20), ("20GiB", 20 << 30), ("1tb", 1 << 40)]
)
def test_amounts_of_bytes_are_read(text: str, count: int) -> None:
    assert parse_bytes(text) == count


@pytest.mark.parametrize("text", ["", "5", "-5d", "1.5s", "1 5s", "d"])
def test_what_is_no_span_of_time_is_refused(text: str) -> None:
    with pytest.raises(OptionsError, match="90d"):
        parse_seconds(text)


@pytest.mark.parametrize("text", ["", "-5", "1,5G", "5X", "G"])
def test_what_is_no_amount_of_bytes_is_refused(text: str) -> None:
    with pytest.raises(OptionsError, match="20G"):
        parse_bytes(text)


def test_the_options_reach_the_specification(tmp_path: Path) -> None:
    options = LaunchOptions(
        history_retention_seconds=60,
        history_retention_revisions=1_000,
        history_retention_bytes=1 << 30,
        audit=1 << 28,
    )
    assert merged(spec_in(tmp_path), options, tmp_path).history == HistorySpec(
        directory=str(tmp_path / "history"),
        retention_seconds=60,
        retention_revisions=1_000,
        retention_bytes=1 << 30,
        audit_bytes=1 << 28,
    )
    assert merged(spec_in(tmp_path), LaunchOptions(history=False), tmp_path).history is None


def test_retention_stays_in_force_until_it_is_changed_or_switched_off(tmp_path: Path) -> None:
    spec = spec_in(tmp_path)
    first = LaunchOptions(history_retention_seconds=60, history_retention_bytes=1 << 30)
    for options, wanted in (
        (first, (60, None, 1 << 30)),
        (LaunchOptions(), (60, None, 1 << 30)),
        (LaunchOptions(history=False), None),
        (LaunchOptions(history=False), None),
        (LaunchOptions(history=True, history_retention_revisions=7), (60, 7, 1 << 30)),
        (LaunchOptions(history_retention_seconds=OFF, history_retention_bytes=5), (None, 7, 5)),
        (LaunchOptions(history_retention_revisions=OFF, history_retention_bytes=OFF), (None, None, None)),
    ):
        spec = merged(spec, options, tmp_path)
        state_file.save(tmp_path, spec)
        loaded = state_file.load(tmp_path, tmp_path.name)
        assert loaded is not None
        spec, history = loaded, loaded.history
        found = None
        if history is not None:
            found = (history.retention_seconds, history.retention_revisions, history.retention_bytes)
        assert found == wanted, options


def test_what_is_no_number_is_refused() -> None:
    assert parse_count("1000") == 1_000
    with pytest.raises(OptionsError, match="not a whole number"):
        parse_count("1.000")


def test_amounts_are_shown_as_they_are_written() -> None:
    assert [show_seconds(parse_seconds(text)) for text in ("90s", "90m", "36h", "7d")] == [
        "90s",
        "90m",
        "36h",
        "1w",
    ]
    assert [show_bytes(parse_bytes(text)) for text in ("5", "1536k", "20G", "1024G")] == [
        "5",
        "1536K",
        "20G",
        "1T",
    ]


def test_a_moved_directory_takes_its_history_along(tmp_path: Path) -> None:
    old, new = tmp_path / "old" / "x", tmp_path / "new" / "x"
    old.mkdir(parents=True)
    spec = spec_in(old)
    state_file.save(old, msgspec.structs.replace(spec, history=merged(spec, LaunchOptions(), old).history))
    new.parent.mkdir()
    old.rename(new)
    loaded = state_file.load(new, "x")
    assert loaded is not None
    assert loaded.history is not None
    assert loaded.history.directory == str(new / "history")


def test_a_cluster_file_from_before_there_was_a_history_is_read(tmp_path: Path) -> None:
    directory = tmp_path / "x"
    directory.mkdir()
    state_file.save(directory, spec_in(directory))
    path = directory / state_file.FILE_NAME
    content = msgspec.json.decode(path.read_bytes())
    del content["cluster"]["history"]
    path.write_bytes(msgspec.json.encode(content))
    loaded = state_file.load(directory, "x")
    assert loaded is not None
    assert loaded.history is None
