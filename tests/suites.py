"""A pytest plugin that decides which tests run where. Only markers decide, and each suite runs whole.

    marker              the test                                        it runs in
    none, or `quick`    takes up to about 0.3 s                         the README's command, and so `.ci/run`
    `slow`              takes longer, or needs the extra `dev`          `.ci/run`
    `cluster`           starts Ray                                      `.ci/run`, on the compiled wheel
    `long(part=NAME)`   is a campaign, costly, or needs a large program `.ci/long NAME`

`long` outranks the other markers, and `quick` outranks `slow` and `cluster`. pytest deselects `long` tests
unless it is given `--long`.

`.ci/run` gives the README's command none of the extra programs, such as etcd. Its later stages select by
`cluster` alone, and leave out with `--except` the tests that have run by then. So they also run the quick
tests that skipped, and the cases that exist only if a program is found. A quick test that uses a program
must therefore skip without it, or have a case for each one that it finds. A loop over them would pass, and
not run again.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

PARTS: Final = {
    "seeds": "sweeps of the seeds that follow those of .ci/run",
    "planted": "searches for the bugs that are planted in simulations; .ci/run has one for each simulation",
    "backup-model": "a sweep of 2,000 seeds",
    "absent-nodes": "2,000 seeds of the control plane, on a Ray that lists nodes that are cut off or gone",
    "larger": "tests of .ci/run with more examples or more operations",
    "gigabytes": "tests with gigabytes of data, or a million keys",
    "consistency": "campaigns against real clusters, with more operations or with planted bugs",
    "hosts": "campaigns in which four to six hosts come and go; .ci/run has one of them",
    "ray-failures": "campaigns with restarts of Ray's head, and its memory monitor; .ci/run has one restart",
    "outages": "four outages on three hosts, each ended by the advice of `status`; .ci/run has the head's",
    "cuts-ray": "the consistency campaign under network cuts, beside etcd; .ci/run has one cut",
    "cuts-direct": "the other half of those cuts, on the transport `direct`",
    "churn": "soak runs on five hosts",
    "unattended": "a soak run of ten million items through a queue, with default options",
    "busy": "soak runs on three nodes that occupy every core",
    "laboratory": "measurements: every experiment at one point",
    "experiments": "measurements: the manual's examples",
    "figures": "measurements: the commands behind the published figures",
    "prediction": "measurements: calibration, and emulated networks",
    "clients": "need kube-apiserver, PostgreSQL, or libraries from Maven, npm and Go",
    "kubernetes": "need Kubernetes' own storage tests, which are built from their Go module",
    "backups": "need emulators of S3, GCS and Azure",
    "ray-libraries": "need Ray Serve, Ray Data, Ray Train, torch or a pretrained model",
    "versions": "need other builds of etcray, or other versions of its dependencies",
    "stored": "the data and the backups of the releases before the newest",
    "repeats": "scenarios of .ci/run with a second transport, with more gateways, or on etcd itself",
    "options": "costly scenarios on Ray of what is not on by default, such as Ray Client or the dashboard",
    "scenarios": "other costly scenarios on Ray",
    "costly": "tests without Ray that take many seconds of CPU each",
    "console": "the console in a browser; .ci/run has its keys, its login and its SQL",
    "installing": "need further installations with all development tools",
}
"""The parts of `.ci/long` that pytest runs, and why their tests are not in `.ci/run`."""

REPEAT: Final = pytest.mark.long(part="repeats")

COLLECTED: Final = pytest.StashKey[frozenset[str]]()
"""The names of all collected tests, also of deselected ones."""

_NOT_QUICK: Final = re.compile(r"^pytestmark = (.*\n(?= ))*?.*\bmark\.(slow|cluster|long)\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the tests of .ci/long")
    # `--deselect` would also take every test whose name begins with one of these.
    parser.addoption("--except", type=Path, metavar="FILE", help="deselect the tests in FILE, one a line")


@pytest.fixture(
    params=[False, pytest.param(True, marks=pytest.mark.long(part="larger"))], ids=["usual", "long"]
)
def is_long(request: pytest.FixtureRequest) -> bool:
    """Gives a test a second case, for `.ci/long`, in which it takes more examples."""
    return request.param


def seeds(usual: int, *, long: int) -> list[object]:
    """The seeds of a sweep, as parameters. `.ci/run` has the first `usual`, and `.ci/long` the others."""
    sweep = pytest.mark.long(part="seeds")
    return [*range(usual), *(pytest.param(seed, marks=sweep) for seed in range(usual, long))]


def planted(names: Iterable[str], *, usual: str) -> list[object]:
    """The bugs that a simulation must find, as parameters. All but `usual` are in `.ci/long`."""
    search = pytest.mark.long(part="planted")
    return [usual, *(pytest.param(name, marks=search) for name in names if name != usual)]


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`-m quick` does not import a file without quick tests, because it may need the extra `dev`."""
    if config.option.markexpr != "quick" or not collection_path.match("test_*.py"):
        return None
    text = collection_path.read_text()
    return True if _NOT_QUICK.search(text) and "mark.quick" not in text else None


@pytest.hookimpl(tryfirst=True)  # before `-m` selects
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    parts = {item.nodeid: _part_of(item) for item in items}
    config.stash[COLLECTED] = frozenset(parts)
    for item in items:
        if not any(map(item.get_closest_marker, ("slow", "cluster", "long"))):
            item.add_marker(pytest.mark.quick)
    left_out = set() if config.getoption("--long", False) else {name for name in parts if parts[name]}
    if listed := config.getoption("--except", None):
        left_out |= set(listed.read_text().splitlines())
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in left_out])
    items[:] = [item for item in items if item.nodeid not in left_out]


def _part_of(item: pytest.Item) -> str | None:
    named = {marker.kwargs.get("part") for marker in item.iter_markers("long")}
    if len(named) > 1 or not named <= PARTS.keys():
        raise pytest.UsageError(f"{item.nodeid}: `long` needs exactly one part= of {', '.join(PARTS)}")
    return next(iter(named), None)
