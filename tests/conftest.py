"""What holds for every test: it leaves nothing outside its temporary folders, and it is in one ring."""

from __future__ import annotations

import gc
import os
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import settings

from etcray_bench.etcd import EtcdCluster, EtcdNotFoundError
from etcray_storage.compiled import is_compiled
from tests import long_parts, rings, rotation
from tests.etcd_tools import etcd_program

if TYPE_CHECKING:
    from etcray import Cluster

# A shell that starts something in the background has it ignore Ctrl-C, and what it starts inherits that: the
# programs whose end by Ctrl-C is tested would not end.
signal.signal(signal.SIGINT, signal.default_int_handler)

# CI ends its output with this file. Removed, because a pytest within a test may fail on purpose.
FAILED_LIST = os.environ.pop("ETCRAY_TEST_FAILED_LIST", None)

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
def kept_ray(run_directory: None) -> Iterator[ExitStack]:
    with ExitStack() as sessions:
        yield sessions


@pytest.fixture(scope="module", autouse=True)
def no_ray_beside_timing_sensitive_tests(request: pytest.FixtureRequest, kept_ray: ExitStack) -> None:
    """They start, join and kill Rays of their own, whichever file ran before them."""
    if request.node.nodeid.startswith(rings.TIMING_SENSITIVE):
        kept_ray.close()


@pytest.fixture(scope="module")
def own_ray(kept_ray: ExitStack) -> None:
    """Stays after the file, so that later clusters of this process need not start one."""
    from etcray.runtime import ray_connection

    kept_ray.callback(ray_connection.leave, ray_connection.start_own())


@pytest.fixture(scope="module")
def cluster(own_ray: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three members on Ray and one gateway, shared because a start costs seconds. Tests do it no harm.

    Only within a file: an idle cluster takes a fifth of a core from all tests that run beside it."""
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


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(rotation)
    parser.addoption("--long", action="store_true", help="also ring 3: campaigns and all cases of samples")
    parser.addoption("--part", choices=list(long_parts.PARTS), help="only what --long adds in this part")


def pytest_configure(config: pytest.Config) -> None:
    for plugin in ("tests.costs", "tests.failures", "tests.skips"):
        config.pluginmanager.import_plugin(plugin)
    if os.environ.get("ETCRAY_TEST_WHEEL") and not is_compiled():
        raise pytest.UsageError("ETCRAY_TEST_WHEEL is set, but this Python imports etcray uncompiled")
    if config.getoption("--part", None) and not config.getoption("--long"):
        raise pytest.UsageError("--part needs --long")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    build = "compiled" if is_compiled() else "uncompiled"
    choice = f"; {rings.SAMPLE_VARIABLE}={rings.sample_choice()} repeats this choice of samples"
    terminalreporter.write_line(f"etcray is {build}{'' if takes_everything(config) else choice}")
    if FAILED_LIST:
        with open(FAILED_LIST, "a") as file:
            for report in (*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")):
                reason = " ".join(str(getattr(report.longrepr, "reprcrash", report.longrepr)).split())
                print(f"FAILED {report.nodeid}: {reason[:300]}", file=file)


def takes_everything(config: pytest.Config) -> bool:
    """A test that is named on the command line runs whole, whatever its ring."""
    return bool(config.getoption("--long", False)) or any("::" in argument for argument in config.args)


@pytest.fixture
def is_long(request: pytest.FixtureRequest) -> bool:
    """For tests with many unnamed examples: without --long they take fewer."""
    return takes_everything(request.config)


def pytest_collection() -> None:
    """Collecting makes many objects and little garbage. `pytest_collection_finish` turns this on again."""
    gc.disable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    is_test = collection_path.match("test_*.py")
    return (config.option.markexpr == "ring1" and is_test and rings.is_outside_ring1(collection_path)) or None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    """Every second worker of xdist collects from the other end. In a new checkout, each then compiles half of
    the modules, and finds the bytecode of the others."""
    report = yield
    worker = getattr(collector.config, "workerinput", {}).get("workerid", "gw0")
    if isinstance(collector, pytest.Directory) and int(worker.removeprefix("gw")) % 2:
        report.result.reverse()
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Marks each test with its ring before `-m` selects. Then puts the slowest files first, so that the
    workers finish together."""
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: item.path)  # xdist needs the same order from all workers
    config.stash[COLLECTED] = frozenset(item.nodeid for item in items)
    rings.assign(items, with_third=takes_everything(config))
    if part := config.getoption("--part", None):
        chosen = {item for item in items if _is_in_part(item, part)}
        config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = [item for item in items if item in chosen]
    yield
    slow = {item.path for item in items if item.get_closest_marker("slow")}
    clusters = {item.path for item in items if item.get_closest_marker("cluster")}
    items.sort(
        key=lambda item: (
            not item.nodeid.startswith(rings.TIMING_SENSITIVE),
            item.path.parent.name != "compiled",
            item.path not in clusters,
            item.path not in slow,
        )
    )


def _is_in_part(item: pytest.Item, part: str) -> bool:
    is_longer = item.get_closest_marker("ring3") or "is_long" in getattr(item, "fixturenames", ())
    return bool(is_longer) and long_parts.part_of(item.nodeid) == part


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end: no collection of garbage has to look through them again."""
    gc.collect()
    gc.freeze()
    gc.enable()


COLLECTED = pytest.StashKey[frozenset[str]]()
"""The names of all tests, also of those that are left out."""


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """For several processes (`-n 2`). A file goes to one process, so that what it sets up is set up once.
    All timing-sensitive files go to the same one, so that their clusters run one at a time."""
    from xdist.scheduler import LoadScopeScheduling  # type: ignore[import-untyped]

    class ByFile(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            return "timing" if nodeid.startswith(rings.TIMING_SENSITIVE) else nodeid.partition("::")[0]

    config.option.loadscopereorder = False  # in the order of `pytest_collection_modifyitems`
    return ByFile(config, log)
