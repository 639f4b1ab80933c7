"""Warns of prefixes that match no key: a mistyped one leaves secrets in the history, or loses settings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray.protocol.spec import member_actor_name
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_runtime
from etcray.support.spellings import show_prefix

ANSWER_SECONDS: Final = 10.0


def warnings_of(redacted: Sequence[str], retained: Sequence[str], status: ClusterStatus) -> list[str]:
    """`retained` have a retention of their own. Asks the leader, and so needs a connection to Ray."""
    effects = [(prefix, "redaction hides no current value") for prefix in redacted]
    effects += [(prefix, "retention applies to no current key") for prefix in retained]
    if not effects:
        return []
    unmatched = _ask_leader([*redacted, *retained], status)
    if unmatched is None:
        return ["the prefixes are in force, but the leader could not tell whether they match any key"]
    return [
        f"warning: no key begins with '{show_prefix(prefix)}', so that {effect}. "
        "Check its spelling, unless such keys are yet to come"
        for prefix, effect in effects
        if prefix in unmatched
    ]


def _ask_leader(prefixes: Sequence[str], status: ClusterStatus) -> list[str] | None:
    name = next((member.name for member in status.members if member.id == status.leader), None)
    if name is None or (leader := ray_runtime.find_actor(member_actor_name(status.name, name))) is None:
        return None
    answers = ray_runtime.wait_for([leader.unmatched_prefixes.remote(list(prefixes))], ANSWER_SECONDS)
    return answers[0] if answers else None
