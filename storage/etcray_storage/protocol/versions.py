# etcray: pure
"""Cluster versions: which commands and file formats all members of a cluster know.

The cluster version is replicated state, and only rises. A command that came with version N is not used before
the cluster is at N. So members of two releases apply the same log alike during a rolling upgrade,
and the older release can still open every directory.

No cluster serves below FLOOR. The lower versions remain as rules of the state machine, because every log
begins at FIRST, and an entry is always applied by the rules of the version at which it was written.

    1   commit 7824fbb and earlier
    2   the command CLUSTER_VERSION; log segments with columns
    3   answers to commands hold references in place of values, in sessions and in the state hash
    4   snapshots for lagging members are streams
    5   commands are refused beyond `machine.budget`; sessions do not keep very large responses
    6   the command SOURCE_CHANGES, and the state that it leaves
    7   four times as many sessions are remembered
    8   the replicated clock can go back; backups of format 4
    9   the command CONTROL, and the records that it leaves
    10  the command ADD
    11  deadlines of keys; the commands EXPIRE_KEYS, ADD_WITH_TTL and ADMIT
    12  the rule of `machine.queue_space`; the quota, and whether it is why NOSPACE is raised, are replicated
    13  ADMIT keeps a window for each period, and claims (`limiter_state`); the command CLOCK_LEAD
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Final

from etcray_storage.protocol.commands import CommandKind

FIRST: Final = 1
ANSWER_REFERENCES: Final = 3
COMMAND_BUDGET: Final = 5
SOURCE_CHANGES: Final = 6
MANY_GATEWAYS: Final = 7
CLOCK_STEPS: Final = 8
"""The replicated clock follows a leader's clock that was set back."""
CONTROL_RECORDS: Final = 9
ADDITIONS: Final = 10
DEADLINES: Final = 11
QUEUE_SPACE: Final = 12
LIMITER_PERIODS: Final = 13
CLOCK_LEADS: Final = 13
FLOOR: Final = 10
"""The lowest at which a cluster serves. Every release that may run beside this one supports it, so a quorum
is enough to raise a cluster to it, and it cannot be held back."""
NEWEST: Final = 13
"""The highest that this release supports."""

COMMANDS_SINCE: Final[Mapping[CommandKind, int]] = {
    CommandKind.CLUSTER_VERSION: 2,
    CommandKind.SOURCE_CHANGES: SOURCE_CHANGES,
    CommandKind.CONTROL: CONTROL_RECORDS,
    CommandKind.ADD: ADDITIONS,
    CommandKind.EXPIRE_KEYS: DEADLINES,
    CommandKind.ADD_WITH_TTL: DEADLINES,
    CommandKind.ADMIT: DEADLINES,
    CommandKind.CLOCK_LEAD: CLOCK_LEADS,
}
"""A new command needs a row here, with a new version; all others are in FIRST. `tests/upgrade` checks it."""


@cache
def commands_of(version: int) -> bytes:
    """The kinds of commands that a cluster at this version may put into its log."""
    return bytes(kind for kind in CommandKind if COMMANDS_SINCE.get(kind, FIRST) <= version)
