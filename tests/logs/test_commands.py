"""`etcray logs` over the files of a cluster that does not run."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

LINES = {
    "member1/leader.log": '2026-12-20T10:15:01.000Z member1 leaderless term=1 reason="silent for 812 ms"',
    "member2/events.log": "2026-12-20T10:15:03.000Z member2 slow_write seconds=0.412",
    "gateway0.log": '2026-12-20T10:15:02.000Z gateway0 slow_request request=put key="\\u001b[2J" seconds=0.5',
}
IN_ORDER = [LINES["member1/leader.log"], LINES["gateway0.log"], LINES["member2/events.log"]]


@pytest.fixture
def stored(tmp_path: Path) -> Path:
    for name, line in LINES.items():
        (tmp_path / "default" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "default" / name).write_text(f"{line}\n")
    return tmp_path


def command(directory: Path, *arguments: str) -> list[str]:
    return [sys.executable, "-m", "etcray.cli", "logs", "--data-dir", str(directory), *arguments]


def run(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command(directory, *arguments), capture_output=True, text=True, check=False)


def test_all_actors_are_merged_by_time(stored: Path) -> None:
    assert run(stored).stdout.splitlines() == IN_ORDER
    assert run(stored, "--tail", "2").stdout.splitlines() == IN_ORDER[1:]
    assert run(stored, "-n", "20").stdout.splitlines() == IN_ORDER
    assert run(stored, "member2").stdout.splitlines() == IN_ORDER[2:]


def test_json_prints_one_object_for_each_event(stored: Path) -> None:
    first, second, third = map(json.loads, run(stored, "--json").stdout.splitlines())
    assert first == {
        "time": "2026-12-20T10:15:01.000Z",
        "actor": "member1",
        "event": "leaderless",
        "term": 1,
        "reason": "silent for 812 ms",
    }
    assert second["key"] == "\x1b[2J"
    assert third["seconds"] == 0.412


def test_the_error_for_an_unknown_name_lists_the_known_ones(stored: Path) -> None:
    unknown = run(stored, "member9")
    assert (unknown.returncode, unknown.stdout) == (2, "")
    assert "Available logs: gateway0, member1, member2" in unknown.stderr
    nowhere = run(stored, "--name", "other")
    assert nowhere.returncode == 2
    assert "there is no cluster 'other'" in nowhere.stderr


def test_follow_prints_new_events_until_it_is_interrupted(stored: Path) -> None:
    with subprocess.Popen(command(stored, "-f"), stdout=subprocess.PIPE, text=True) as follower:
        try:
            assert follower.stdout is not None
            assert [follower.stdout.readline().rstrip() for _ in IN_ORDER] == IN_ORDER
            later = [f"2026-12-20T10:16:0{second}.000Z member1 event number={second}" for second in range(3)]
            with (stored / "default" / "member1" / "events.log").open("a") as file:
                file.writelines(f"{line}\n" for line in later)
            assert [follower.stdout.readline().rstrip() for _ in later] == later
            follower.send_signal(signal.SIGINT)
            assert follower.wait(30) == 0
        finally:
            follower.kill()
