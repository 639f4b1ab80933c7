"""Keeps the released commands `python -m etcray_bench.NAME` working: each now runs an experiment."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NoReturn

from etcray_bench.errors import LaboratoryError


@dataclass(frozen=True)
class Command:
    """A name in the fields below is a variable of the experiment, or an option of `run` such as --seconds."""

    experiment: str
    defaults: Mapping[str, str] = field(default_factory=dict)
    arguments: tuple[str, ...] = ()
    """The name that each positional argument sets. One without a default is required."""
    options: Mapping[str, str] = field(default_factory=dict)
    """The name that each flag with a value sets."""
    switches: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """What each flag without a value sets."""


COMMANDS: Final = {
    "first_minutes": Command("first-minutes", {"until": "put"}, switches={"--tests": {"until": "put,tests"}}),
    "follow_lag": Command(
        "follow-lag", {"puts_per_second": "1000", "--seconds": "30"}, ("puts_per_second", "--seconds")
    ),
    "idle": Command(
        "idle",
        {"system": "etcray"},
        options={"--nodes": "members", "--gateways": "gateways", "--transport": "transport"},
        switches={"--ray-only": {"system": "bare Ray"}},
    ),
    "kubernetes_decoding": Command("kubernetes-decoding", arguments=("file",)),
    "log_cost": Command("parts", {"part": "maintained log", "puts": "1,32,256"}),
    "postgres_latency": Command("postgres-latency"),
    "query_cost": Command("query-cost", arguments=("changes", "value_bytes")),
}


def translate(name: str, words: Sequence[str]) -> list[str]:
    """Return the arguments of `etcray` that measure the same, once. Raises LaboratoryError."""
    command = COMMANDS[name]
    advice = (
        f"this command is now `etcray experiment run {command.experiment} --set VARIABLE=VALUE`; "
        "`etcray experiment list` shows the variables"
    )
    values, unset, rest = dict(command.defaults), list(command.arguments), iter(words)
    for word in rest:
        flag, _, value = word.partition("=")
        if word in command.switches:
            values |= command.switches[word]
        elif flag in command.options:
            values[command.options[flag]] = value or next(rest, "")
        elif unset and not word.startswith("-"):
            values[unset.pop(0)] = word
        else:
            raise LaboratoryError(f"{word} is not supported: {advice}")
    for wanted in (*command.arguments, *values):
        if not values.get(wanted):
            raise LaboratoryError(f"a value for {wanted} is missing: {advice}")
    found = ["experiment", "run", command.experiment, "--fresh", "--repetitions", "1"]
    for key, value in values.items():
        found += [key, value] if key.startswith("--") else ["--set", f"{key}={value}"]
    return found


def run(name: str) -> NoReturn:
    """Replace this process by the experiment's, after printing its command line."""
    try:
        words = translate(name, sys.argv[1:])
    except LaboratoryError as error:
        sys.exit(f"Error: {error}")
    print(f"running: etcray {shlex.join(words)}", file=sys.stderr, flush=True)
    os.execv(sys.executable, [sys.executable, "-m", "etcray.cli", *words])
