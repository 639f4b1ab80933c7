"""`etcray experiment simulate`: known answers, determinism, broken rules and bad input."""

from __future__ import annotations

import random
import re
import shlex
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import pytest

import etcray
from etcray_bench.commands import simulating
from etcray_bench.errors import LaboratoryError
from etcray_bench.report.lanes import pause_of
from etcray_bench.results.reading import read_runs
from etcray_bench.results.records import AT_LEAST, MESSAGES_PER_REQUEST, PAUSE
from etcray_bench.simulation import distributions, seeds
from etcray_bench.simulation.outcome import ELECTION_MS, SPLIT_VOTE_SHARE, simulate
from etcray_bench.simulation.scenario import scenario_of
from tests.examples.blocks import example


def sample_of(seed=0, seconds=1.0, **point):
    outcome = simulate(scenario_of(point, seconds), seed)
    assert not outcome.violation, f"{point}, seed {seed}"
    return replace(outcome.sample, started_at=None)


def run_command(results, *texts, seeds=range(3), address=""):
    simulating.simulate(texts, simulating.Request(seeds=seeds, seconds=0.5, results=results, address=address))
    return read_runs(results)[-1]


def samples_of(run):
    return [replace(sample, started_at=None) for point in run.points for sample in point.samples]


@pytest.mark.slow
@pytest.mark.parametrize("followers", [2, 4])
def test_the_first_of_s_timeouts_expires_after_t_times_one_plus_one_over_s_plus_one(followers):
    def silence_ms(seed):
        sample = sample_of(seed, 0.3, members=followers + 1, rate=0, election_timeout=1000)
        reasons = (re.fullmatch(r"leader was silent for (\d+) ms", one.reason) for one in sample.raft_events)
        return int(next(filter(None, reasons))[1])

    # The standard error of 300 seeds is about 1 %.
    assert fmean(map(silence_ms, range(300))) == pytest.approx(1000 * (1 + 1 / (followers + 1)), rel=0.03)


@pytest.mark.parametrize("transport", ["direct", "ray"])
@pytest.mark.parametrize(("members", "rtt_ms", "sync_ms"), [(1, 0, 3), (3, 8, 2), (5, 2, 10), (9, 15, 0)])
def test_a_commit_takes_a_round_trip_and_a_sync(transport, members, rtt_ms, sync_ms):
    point = {"members": members, "rtt_ms": rtt_ms, "sync_ms": sync_ms, "transport": transport}
    latency = sample_of(seconds=3, fault="none", rate=5, **point).latency_ms
    assert latency["p50"] == pytest.approx(rtt_ms + sync_ms, rel=0.002)


@pytest.mark.slow
@pytest.mark.parametrize("members", [3, 5])
def test_a_commit_waits_for_the_slowest_member_of_the_quorum(members):
    """With a round trip above `append_delay_s`, every follower is sent each entry at once."""
    rng, quorum = random.Random(0), members // 2

    def commit_ms():
        return sorted(100 + rng.uniform(-20, 20) + rng.uniform(-20, 20) for _ in range(members - 1))[
            quorum - 1
        ]

    point = {"members": members, "rtt_ms": 100, "jitter_ms": 20, "sync_ms": 4, "transport": "direct"}
    sample = sample_of(seconds=100, fault="none", rate=2, heartbeat_interval=2000, **point)
    expected = sorted(commit_ms() for _ in range(2001))[1000] + 4
    assert sample.latency_ms["p50"] == pytest.approx(expected, rel=0.03)


def test_an_entry_costs_an_append_and_a_response_for_each_follower_of_a_quorum():
    sample = sample_of(members=5, fault="none", rate=200, seconds=0.5, transport="direct")
    messages = sample.figures[MESSAGES_PER_REQUEST] * sample.requests
    assert messages / sample.log_entries == pytest.approx(4, rel=0.1)


@pytest.mark.slow
def test_votes_split_when_messages_are_slow_and_the_events_show_it():
    shares = []
    for seed in range(30):
        sample = sample_of(seed, 0.3, members=5, rate=0, rtt_ms=200, transport="direct")
        won = next(one for one in sample.raft_events if one.role == "leader" and one.at_seconds > 0.1)
        first = next(one for one in sample.raft_events if one.event == "campaign")
        assert sample.figures[SPLIT_VOTE_SHARE] == (won.term > first.term)
        assert sample.figures[ELECTION_MS] == pytest.approx(1e3 * (won.at_seconds - 0.1))
        shares.append(sample.figures[SPLIT_VOTE_SHARE])
    assert 0 < fmean(shares) < 1


@pytest.mark.parametrize("seed", range(3))
def test_the_pause_begins_with_the_fault_and_ends_after_the_election(seed):
    sample = sample_of(seed, 0.3, fault="kill", rtt_ms=10, rate=1000)
    pause, fault = pause_of(sample), sample.events[0].at_seconds
    assert fault - 0.02 < pause.begin <= fault + 0.005
    assert pause.end > fault + sample.figures[ELECTION_MS] / 1e3


def test_the_table_has_the_mean_latency_and_names_the_worst_seed():
    samples = [sample_of(seed, 0.3, fault="kill", rtt_ms=20, jitter_ms=3) for seed in (7, 8, 9)]
    rows = {row[0]: row for row in distributions._rows(samples)}
    _, _, mean, low, _, _, most, _ = rows["commit latency, ms"]
    assert float(low) < float(mean) < float(most)
    worst = max(samples, key=lambda one: one.figures[ELECTION_MS])
    assert rows["time to a new leader, ms"][-1] == str(worst.conditions["seed"])


def test_without_a_quorum_the_pause_is_a_lower_bound():
    figures = sample_of(members=2, fault="kill").figures
    assert PAUSE + AT_LEAST in figures
    assert not {PAUSE, ELECTION_MS} & figures.keys()


@pytest.mark.slow
def test_any_scenario_is_safe_and_a_seed_gives_the_same_run_again():
    for seed in range(40):
        rng = random.Random(seed)
        point = {
            "members": rng.choice((2, 3, 4, 5)),
            "transport": rng.choice(("ray", "direct")),
            "rtt_ms": rng.choice((0, 10, 150)),
            "jitter_ms": rng.choice((0, 30)),
            "loss": rng.choice((0, 0, 0.1)),
            "sync_ms": rng.choice((0, 2, 40)),
            "rate": 20,
            "fault": rng.choice(("kill", "pause", "partition")),
            "who": rng.choice(("leader", "follower")),
            "fault_seconds": rng.choice((0.05, 0.7, 1.3)),
        }
        sample = sample_of(seed, 2.0, **point)
        assert sample == sample_of(seed, 2.0, **point)
        assert sample != replace(sample_of(seed + 1, 2.0, **point), conditions=sample.conditions)
        assert PAUSE in sample.figures, f"{point}: the writes did not resume after the fault"
        assert sum(one.requests for one in sample.series) == sample.requests


@pytest.mark.slow
def test_the_file_has_every_seed_and_the_details_of_the_first(tmp_path, capsys):
    run = run_command(tmp_path / "results", "members=3,5", "fault=kill")
    assert run.is_simulated
    assert "CPU time is not modelled" in capsys.readouterr().out
    for point in run.points:
        first, *others = point.samples
        assert [sample.conditions["seed"] for sample in point.samples] == [0, 1, 2]
        assert {"pre_vote", "vote", "append"} <= {message.kind for message in first.messages}
        assert all((first.raft_events, first.lag, first.series))
        assert all(ELECTION_MS in sample.figures and not sample.messages for sample in others)


@pytest.mark.slow
def test_an_interrupted_run_resumes(tmp_path, monkeypatch):
    def interrupted(scenario, seed, **options):
        if seed == 2:
            raise KeyboardInterrupt
        return simulate(scenario, seed, **options)

    with monkeypatch.context() as patch:
        patch.setattr(simulating, "SAVE_SECONDS", -1)
        patch.setattr(seeds, "simulate", interrupted)
        with pytest.raises(SystemExit, match="130"):
            run_command(tmp_path / "resumed", "fault=kill")
    resumed = run_command(tmp_path / "resumed", "fault=kill")
    assert resumed.run_id == 1
    assert samples_of(resumed) == samples_of(run_command(tmp_path / "whole", "fault=kill"))


@pytest.mark.cluster
def test_seeds_on_ray_give_the_same_results(tmp_path, own_ray):
    import ray

    address = ray.get_runtime_context().gcs_address
    spread = run_command(tmp_path / "spread", "fault=pause,chaos", seeds=range(6), address=address)
    assert samples_of(spread) == samples_of(
        run_command(tmp_path / "here", "fault=pause,chaos", seeds=range(6))
    )


@pytest.mark.slow
def test_the_manuals_bug_in_maybe_commit_is_named_with_its_seed_and_diagram(tmp_path):
    """A copy of the package with the edit stands in for an editable install."""
    edited = tmp_path / "actors" / "etcray"
    shutil.copytree(
        Path(etcray.__file__).parent, edited, ignore=shutil.ignore_patterns("*.so", "release.marshal")
    )
    edit = next(line for line in example("experiments.md", "sed -i").splitlines() if line.startswith("sed"))
    subprocess.run(edit, shell=True, cwd=tmp_path, check=True)

    def run(command):
        program = "import sys; sys.path.insert(0, 'actors'); from etcray.cli.main import main; main()"
        words = [sys.executable, "-c", program, *shlex.split(command)[1:]]
        done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 1, done.stdout + done.stderr
        return done.stdout

    story, again, diagram = re.split("To repeat it: |\nIts diagram: ", run("etcray experiment simulate"))
    assert "FAILED: seed 0 (fault pause) broke a rule. Commit by Majority: member1 commits entry 1" in story
    assert "Commit by Majority" in (tmp_path / diagram.strip()).read_text()
    assert run(again).startswith(story)
    (point,) = read_runs(tmp_path / "etcray-results.duckdb")[0].points
    assert point.error.startswith("seed 0: Commit by Majority")
    assert point.samples[-1].messages


@pytest.mark.parametrize(
    ("texts", "message"),
    [
        ("members", "expected VARIABLE=VALUE"),
        ("member=3", "did you mean members"),
        ("members=3 members=5", "given twice"),
        ("members=3,102", "members 102: members must be from 1 to 101"),
        ("members=0", "from 1 to 101"),
        ("members=2.5", "whole number"),
        ("members=1 who=follower", "no follower"),
        ("loss=1", "loss must be from 0 to 0.9"),
        ("rtt_ms=-1", "not negative"),
        ("sync_ms=nan", "from 0 to 10,000"),
        ("rate=100000", "at most 200,000 writes"),
        ("transport=udp", "transport cannot be 'udp'"),
        ("election_timeout=200", "less than five times"),
        ("fault=fire", "choose from none, kill"),
        ("fault=chaos members=5", "leave out members"),
        ("fault=none fault_seconds=1", "fault_seconds needs fault=kill or pause or partition"),
        ("notice_ms=5", "notice_ms needs fault=kill"),
    ],
)
def test_bad_variables_are_refused_before_anything_is_written(tmp_path, texts, message):
    request = simulating.Request(seeds=range(1), seconds=3.0, results=tmp_path / "results")
    with pytest.raises(LaboratoryError, match=message):
        simulating.simulate(texts.split(), request)
    assert not request.results.exists()
