"""The released commands `python -m etcray_bench.NAME` run the experiments that replaced them."""

from __future__ import annotations

import runpy
import shlex
from unittest import mock

import pytest

from etcray_bench.commands import running
from etcray_bench.commands.experiment import experiment_app

TRANSLATED = {
    "first_minutes": ("first-minutes", {"until": ("put",)}, None),
    "first_minutes --tests": ("first-minutes", {"until": ("put", "tests")}, None),
    "follow_lag": ("follow-lag", {"puts_per_second": (1000,)}, 30),
    "follow_lag 50 5": ("follow-lag", {"puts_per_second": (50,)}, 5),
    "idle --ray-only": ("idle", {"system": ("bare Ray",)}, None),
    "idle --nodes 1 --gateways=2 --transport direct": (
        "idle",
        {"system": ("etcray",), "members": (1,), "gateways": (2,), "transport": ("direct",)},
        None,
    ),
    "kubernetes_decoding a/b.jsonl": ("kubernetes-decoding", {"file": ("a/b.jsonl",)}, None),
    "log_cost": ("parts", {"part": ("maintained log",), "puts": (1, 32, 256)}, None),
    "postgres_latency": ("postgres-latency", {}, None),
    "query_cost 1000 10": ("query-cost", {"changes": (1000,), "value_bytes": (10,)}, None),
}
"""For each command line: the experiment, the values that it gets, and its seconds."""


def executed_by(line: str) -> list[str]:
    name, *words = shlex.split(line)
    with mock.patch("sys.argv", [name, *words]), mock.patch("os.execv") as execv:
        runpy.run_module(f"etcray_bench.{name}", run_name="__main__")
    return execv.call_args.args[1]


@pytest.mark.parametrize("line", TRANSLATED)
def test_the_experiment_accepts_the_translated_arguments(line: str) -> None:
    words = executed_by(line)
    assert words[1:4] == ["-m", "etcray.cli", "experiment"]
    with mock.patch.object(running, "_run_and_print") as run:
        experiment_app(words[4:], standalone_mode=False)
    experiment, chosen, options = run.call_args.args
    assert (experiment.name, chosen, options.seconds) == TRANSLATED[line]


@pytest.mark.parametrize("line", ["idle --no-history", "idle --nodes", "query_cost 1000", "follow_lag 1 2 3"])
def test_what_has_no_equivalent_is_refused_with_the_new_command(line: str) -> None:
    with pytest.raises(SystemExit, match="is now `etcray experiment run "):
        executed_by(line)
