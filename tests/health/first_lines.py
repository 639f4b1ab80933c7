"""Reads the first lines of `etcray status`, and does what they say.

A test knows which fault it has caused, but takes no action because of that. `follow` takes each action from a
printed sentence, and fails at a sentence that it does not know. So advice that names the wrong host, or says
too little, leaves the store down.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import NamedTuple, Protocol


class FirstLines(NamedTuple):
    """Without the cluster's name and ID, the leader and the times."""

    state: str
    cause: str = ""
    step: str = ""
    others: tuple[str, ...] = ()
    """The names of the further warnings and critical conditions."""

    @property
    def serves(self) -> bool:
        return self.state.startswith(("is ready", "serves", "still serves"))


def first_lines(printed: str) -> FirstLines:
    headline, *rest = printed.splitlines()
    state = re.fullmatch(r"cluster \S+ (?:\(\w+\) )?([^;]+).*", headline)
    assert state, printed
    others = tuple(re.findall(r"(?m)^(?:critical|warning): (\w+)", printed))
    if not rest or not rest[0].startswith("cause: "):
        return FirstLines(state[1], others=others)
    assert rest[1].startswith("next: "), printed
    cause = re.sub(r" since [^)]+\)$", ")", rest[0].removeprefix("cause: "))
    return FirstLines(state[1], cause, rest[1].removeprefix("next: "), others)


class Operator(Protocol):
    """Somebody who can look at a machine, and knows nothing about etcray."""

    lost: Collection[str]
    """The hosts that are gone for good, with their disks."""
    head_name: str

    def hosts_of(self, actors: list[str]) -> list[str]:
        """From the rows of the status."""

    def status_on(self, host: str) -> str:
        """Empty if that host is off, or has only just been booted."""

    def bring_back(self, hosts: list[str]) -> None:
        """Boot or reconnect those that are not lost, and start their services."""

    def add_machine(self) -> None:
        """An empty one joins Ray."""

    def recover(self) -> None:
        """Take the steps that failures.md has for lost disks."""

    def repair_network(self, hosts: list[str]) -> None:
        """Between these hosts and any other."""

    def repair_machines(self, hosts: list[str]) -> None:
        """Find and remove what is wrong with their hardware."""

    def read_logs(self, actor: str) -> None:
        """And remove the cause of death that they show."""


def _names(listed: str) -> list[str]:
    return listed.split(", ")


def _hosts_in(cause: str) -> list[str]:
    """Those that the cause calls hosts, or on which it is."""
    where = re.search(r" on ([^()]+)\)$", cause)
    return re.findall(r"\bhost (\S+) ", cause) + (_names(where[1]) if where else [])


def _replace_lost(operator: Operator, hosts: list[str]) -> None:
    for _ in set(hosts).intersection(operator.lost):
        operator.add_machine()


def _ask_others(operator: Operator, hosts: list[str]) -> None:
    printed = operator.status_on(hosts[0])
    if printed and (lines := first_lines(printed)).serves:
        follow(lines, operator)


def _recover_if_lost(operator: Operator, hosts: list[str]) -> None:
    if hosts and set(hosts).issubset(operator.lost):
        operator.recover()


Action = Callable[[Operator, list[str], list[str]], object]
"""Takes the names in the sentence, and the hosts that the cause names."""

SENTENCES: dict[str, Action] = {
    r"Bring back (.+), and start Ray there unless it runs": lambda op, named, _: op.bring_back(named),
    r"Bring back (.+), and Ray's head(?: if that is another machine|, without which no member starts)": (
        lambda op, named, _: op.bring_back([*named, op.head_name])
    ),
    r"(?:If this lasts, bring Ray's head|Bring the head) back at the same address.*": (
        lambda op, *_: op.bring_back([op.head_name])
    ),
    r"If a machine is gone for good, add another to Ray, which then takes its place": (
        lambda op, _, hosts: _replace_lost(op, hosts)
    ),
    r'Only if the disks are lost for good, see "Loss of quorum" in failures.md, .*`etcray recover`': (
        lambda op, _, hosts: _recover_if_lost(op, hosts)
    ),
    r"If this lasts, check the machine of (.+), and read `etcray logs \S+`": (
        lambda op, named, _: op.repair_machines(op.hosts_of(named))
    ),
    r"Bring back (.+) with the same disks: check their processes, and read `etcray logs \S+`": (
        lambda op, named, _: op.repair_machines(op.hosts_of(named))
    ),
    r"If this machine is cut off, the others may still serve: run `etcray status` there": (
        lambda op, _, hosts: _ask_others(op, hosts)
    ),
    r"If this lasts, check the machines of the others": lambda op, _, hosts: op.repair_machines(hosts),
    r"If this lasts, give the cluster three or more voters, each on a machine of its own": (
        lambda op, *_: op.add_machine()
    ),
    r"Read `etcray logs (\S+)`": lambda op, named, _: op.read_logs(*named),
    r"Check both processes, and the network between them": lambda op, _, hosts: op.repair_network(hosts),
}
REMARKS = ("Leave the other machines running", "Until then nothing is restarted or replaced")
"""The sentences that ask for no action."""


def follow(lines: FirstLines, operator: Operator) -> None:
    for sentence in filter(None, re.split(r"\.(?: |$)", lines.step)):
        if sentence in REMARKS:
            continue
        fitting = [(match, one) for text, one in SENTENCES.items() if (match := re.fullmatch(text, sentence))]
        assert fitting, f"the operator does not understand {sentence!r} in {lines}"
        match, action = fitting[0]
        action(operator, _names(match[1]) if match.groups() else [], _hosts_in(lines.cause))
