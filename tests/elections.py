"""Clusters that do not test failover have a long election timeout. An unplanned election fails the test.

A busy machine alone does not reach that timeout, so these tests may rely on their leader. An election is
planned in these cases:

- The `cluster` fixture: the leader's process has ended, which `tests.failures` allows only if it is declared;
  or the test is marked `cluster(elections=True)`, because it moves or removes the leader.
- A new `LocalCluster` with at least this timeout, at the end of its `with` block: the test has called `stop`,
  `isolate`, `campaign` or `expect_elections`.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from etcray.member.consensus.leader_log import FILE_NAME

LONG_ELECTION_MS = 3_000
LINES_SHOWN = 20


def leader_changes(directories: Iterable[str]) -> list[str]:
    """What the members in these data directories have logged about their leaders, sorted by time."""
    paths = (Path(directory, FILE_NAME) for directory in directories)
    return sorted(line for path in paths if path.exists() for line in path.read_text().splitlines())


def require_same_term(before: int, after: int, directories: Iterable[str]) -> None:
    if after != before:
        changes = "\n".join(leader_changes(directories)[-LINES_SHOWN:])
        raise AssertionError(
            f"an unplanned election has raised the term from {before} to {after}:\n{changes}\n"
            "If the test causes it, declare that: see tests/elections.py"
        )
