"""Tuning parameters and timers: which values are accepted, how they are stored, and what is printed."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from etcray.cli.cluster.screen import deviations
from etcray.config.option_table import OPTIONS
from etcray.config.options import LaunchOptions, check_options, timed
from etcray.config.tuning_options import parse_numbers, tuned
from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, Timing, as_founders, compose_members, derive_cluster_id
from etcray.protocol.tuning import DEFAULT_TUNING, KNOBS, WRITTEN_WARNING, Durability, Tuning
from etcray.runtime import state_file
from etcray_storage.errors import DataDirectoryError


def test_an_omitted_parameter_keeps_its_stored_value() -> None:
    stored = Tuning(appends_in_flight=3)
    assert tuned(stored, None, {}) == stored
    chosen = tuned(stored, "written", {"append_bytes": 4_096})
    assert chosen == Tuning(
        durability=Durability.WRITTEN,
        appends_in_flight=3,
        append_bytes=4_096,
    )


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (LaunchOptions(transport="tcp"), "--transport must be ray or direct, not 'tcp'"),
        (LaunchOptions(durability="none"), "--durability must be synced or written, not 'none'"),
        (LaunchOptions(tune={"batch": 1}), "--tune batch: .* gateway_batches_in_flight"),
        (LaunchOptions(tune={"transport": 1}), "--tune transport: unknown tuning parameter"),
        (
            LaunchOptions(tune={"appends_in_flight": 0}),
            "--tune appends_in_flight must be from 1 to 32, not 0",
        ),
        (LaunchOptions(tune={"gateway_batches_in_flight": 64}), "from 1 to 63, not 64"),
    ],
)
def test_invalid_parameters_are_refused_before_anything_runs(options: LaunchOptions, words: str) -> None:
    with pytest.raises(OptionsError, match=words):
        check_options(options)


def test_a_timer_that_is_left_out_stays_as_stored() -> None:
    stored = Timing(heartbeat_ms=200, election_ms=3_000)
    assert timed(LaunchOptions(), stored) == stored
    assert timed(LaunchOptions(heartbeat_interval=500), stored) == Timing(heartbeat_ms=500, election_ms=3_000)
    assert timed(LaunchOptions(election_timeout=1_000), stored) == Timing(heartbeat_ms=200, election_ms=1_000)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (LaunchOptions(heartbeat_interval=0), "--heartbeat-interval must be at least 10 ms, not 0"),
        (
            LaunchOptions(heartbeat_interval=300),
            "--election-timeout 1000 is .* choose 1500 or more",
        ),
        (
            LaunchOptions(election_timeout=400),
            "--election-timeout 400 is .* choose 500 or more",
        ),
        (LaunchOptions(election_timeout=60_000), "--election-timeout must be at most 50000 ms, not 60000"),
    ],
)
def test_inconsistent_timers_are_refused(options: LaunchOptions, words: str) -> None:
    with pytest.raises(OptionsError, match=words):
        timed(options, Timing(heartbeat_ms=100, election_ms=1_000))


@pytest.mark.parametrize("text", ["appends_in_flight", "appends_in_flight=", "append_bytes=1k", "=3"])
def test_numbers_are_given_as_name_and_value(text: str) -> None:
    with pytest.raises(OptionsError, match=r"NAME=VALUE|unknown tuning parameter"):
        tuned(DEFAULT_TUNING, None, parse_numbers([text]))


def test_a_number_is_given_once() -> None:
    assert parse_numbers(["append_bytes=7", "appends_in_flight=2"]) == {
        "append_bytes": 7,
        "appends_in_flight": 2,
    }
    with pytest.raises(OptionsError, match="append_bytes is given twice"):
        parse_numbers(["append_bytes=7", "append_bytes=8"])


def test_every_number_is_in_the_help_and_has_bounds_around_its_default() -> None:
    numbers = {name for name, value in msgspec.structs.asdict(DEFAULT_TUNING).items() if type(value) is int}
    assert numbers == KNOBS.keys()
    assert all(name in OPTIONS["tune"].help for name in KNOBS)


def make_spec(directory: Path, tuning: Tuning) -> ClusterSpec:
    members = compose_members("tuned", "token", str(directory), [None])
    return ClusterSpec(
        name="tuned",
        token="token",
        cluster_id=derive_cluster_id("tuned", "token"),
        founders=as_founders(members),
        members=members,
        gateways=(),
        tuning=tuning,
    )


def test_tuning_is_stored_and_a_file_without_it_means_the_defaults(tmp_path: Path) -> None:
    spec = make_spec(tmp_path, Tuning(append_bytes=8_192))
    state_file.save(tmp_path, spec)
    assert state_file.load(tmp_path, "tuned") == spec
    path = tmp_path / state_file.FILE_NAME
    stored = json.loads(path.read_text())
    del stored["cluster"]["tuning"]
    path.write_text(json.dumps(stored))
    loaded = state_file.load(tmp_path, "tuned")
    assert loaded is not None
    assert loaded.tuning == DEFAULT_TUNING


def test_an_older_file_with_removed_parameters_opens(tmp_path: Path) -> None:
    state_file.save(tmp_path, make_spec(tmp_path, Tuning(append_bytes=8_192)))
    path = tmp_path / state_file.FILE_NAME
    stored = json.loads(path.read_text())
    stored["cluster"]["tuning"] |= {"transport": "calls", "gateways_in": "members", "connections_lent": 256}
    stored["cluster"]["tuning"] |= {"starved_leader_percent": 0}
    path.write_text(json.dumps(stored))
    loaded = state_file.load(tmp_path, "tuned")
    assert loaded is not None
    assert loaded.tuning == Tuning(append_bytes=8_192)


def test_a_stored_number_out_of_its_bounds_is_refused_like_any_damage(tmp_path: Path) -> None:
    state_file.save(tmp_path, make_spec(tmp_path, Tuning()))
    path = tmp_path / state_file.FILE_NAME
    stored = json.loads(path.read_text())
    stored["cluster"]["tuning"]["appends_in_flight"] = 1_000
    path.write_text(json.dumps(stored))
    with pytest.raises(DataDirectoryError, match="appends_in_flight must be from 1 to 32"):
        state_file.load(tmp_path, "tuned")


def test_changed_parameters_are_printed_and_unsynced_writes_get_a_warning() -> None:
    assert deviations(DEFAULT_TUNING) == []
    lines = deviations(Tuning(durability=Durability.WRITTEN, append_bytes=1))
    assert lines == ["tuned: durability written, append_bytes 1", WRITTEN_WARNING]
