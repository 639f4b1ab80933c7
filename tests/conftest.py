"""What holds for every test: nothing is left outside its temporary folders, and who may run beside whom."""

from __future__ import annotations

import gc
import os
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import settings

from etcray_bench.etcd import EtcdCluster, EtcdNotFoundError
from tests.etcd_tools import etcd_program

if TYPE_CHECKING:
    from etcray import Cluster

# A shell that starts something in the background has it ignore Ctrl-C, and what it starts inherits that: the
# programs whose end by Ctrl-C is tested would not end.
signal.signal(signal.SIGINT, signal.default_int_handler)

# The tests start hundreds of Python processes: each would compile all sources anew.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Nobody cuts the power of the etcds to compare with; a killed one has what it wrote without a sync, too. Only
# they are told: `etcray up` reads etcd's variables as well, and refuses this one.
EtcdCluster.environment = {**os.environ, "ETCD_UNSAFE_NO_FSYNC": "true"}

# No test is a matter of speed.
settings.register_profile("etcray", deadline=None)
settings.load_profile("etcray")

# For tests whose failure is a verdict on a mutant (`tests/mutants`). Examples follow from the seed, also
# where Hypothesis finds itself in CI and would take its own profile; and a slow machine fails nothing.
settings.register_profile("mutants", derandomize=False, deadline=None, database=None)


@pytest.fixture(scope="session", autouse=True)
def run_directory() -> Iterator[None]:
    """Records of running clusters go to a folder of this test run: other runs, and the user's own
    clusters, may have the same names. Set for the session, so that subprocesses inherit it.

    Not in pytest's own: members have their sockets there, whose paths may have at most 107 bytes."""
    with tempfile.TemporaryDirectory(prefix="etcray-run-", ignore_cleanup_errors=True) as directory:
        os.environ["ETCRAY_RUN_DIR"] = directory
        # Where a Ray leaves word of itself: that of another run on this machine is not for us to find.
        os.environ["RAY_TMPDIR"] = directory
        yield


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three members on Ray and one gateway, for tests that leave it whole: starting one costs seconds."""
    from etcray import Cluster

    directory = tmp_path_factory.mktemp("shared-cluster")
    with Cluster.launch(nodes=3, name="shared", data_dir=str(directory), listen="127.0.0.1:0") as launched:
        yield launched


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None]:
    with _skipped_without_etcd():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    with _skipped_without_etcd():
        return (yield)


@contextmanager
def _skipped_without_etcd() -> Iterator[None]:
    try:
        yield
    except EtcdNotFoundError as error:
        if etcd_program() is not None:
            raise
        pytest.skip(str(error))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="all cases, also of tests that are a sample else")


def takes_everything(config: pytest.Config) -> bool:
    """Whoever names a single test means all of it."""
    return bool(config.getoption("--long", False)) or any("::" in argument for argument in config.args)


@pytest.fixture
def is_long(request: pytest.FixtureRequest) -> bool:
    """For tests whose many examples cannot be told apart by name: a usual run takes fewer of them."""
    return takes_everything(request.config)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leaves out what `sample` says, and puts the files that take longest first: no process is to be busy
    with one of them while the others have nothing left to do."""
    config.stash[COLLECTED] = frozenset(item.nodeid for item in items)
    if not takes_everything(config):
        left_out = _outside_of_samples(items)
        config.hook.pytest_deselected(items=[item for item in items if item in left_out])
        items[:] = [item for item in items if item not in left_out]
    slow = {item.path for item in items if item.get_closest_marker("slow")}
    items.sort(
        key=lambda item: (
            not _shares_a_cluster(item.path),
            item.path not in slow,
            not _starts_clusters(item.path),
        )
    )


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end: no collection of garbage has to look through them again."""
    gc.collect()
    gc.freeze()


COLLECTED = pytest.StashKey[frozenset[str]]()
"""The names of all tests, also of those that are left out."""


def _outside_of_samples(items: list[pytest.Item]) -> set[pytest.Item]:
    cases: dict[str, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("sample"):
            cases.setdefault(item.nodeid.partition("[")[0], []).append(item)
    left_out: set[pytest.Item] = set()
    for every in cases.values():
        marker = every[0].get_closest_marker("sample")
        assert marker is not None
        count = min(marker.args[0], len(every))
        left_out |= set(every) - {every[number * len(every) // count] for number in range(count)}
    return left_out


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """For several processes (`-n 2`). Real clusters take every core there is, and most tests in `cluster/`
    share one: that folder is one group, which one process runs from beginning to end. Every other file
    goes to one process, so that what it sets up is set up once."""
    from xdist.scheduler import LoadScopeScheduling  # type: ignore[import-untyped]

    class ClustersTogether(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            file = nodeid.partition("::")[0]
            return "clusters" if _shares_a_cluster(config.rootpath / file) else file

    config.option.loadscopereorder = False  # in the order of `pytest_collection_modifyitems`
    return ClustersTogether(config, log)


def _shares_a_cluster(file: Path) -> bool:
    return file.parent.name == "cluster"


@cache
def _starts_clusters(file: Path) -> bool:
    return "pytest.mark.cluster" in file.read_text()
