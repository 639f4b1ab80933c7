"""What holds for every test: it has fixed seeds, and stays on this machine and in its temporary folders."""

from __future__ import annotations

import gc
import os
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from etcray.runtime.ray_settings import prepare_offline_home
from etcray_bench.etcd import EtcdCluster, EtcdNotFoundError
from etcray_storage.support.compiled import is_compiled
from tests import environment, sharing, suites
from tests.etcd_tools import etcd_program

SHARED_WITH_REAL_HOME = (".cache", ".config", ".gitconfig", ".m2", ".npmrc", ".pip")
"""The settings and caches of the tools that tests run."""

STARTED_FIRST = ("test_map.py", "test_project.py", "test_rolling_upgrade.py")
"""Long files at the end of the alphabet. Under xdist, the other workers would have to wait for them."""

environment.clear(os.environ)

# A shell that starts something in the background has it ignore Ctrl-C, and what it starts inherits that: the
# programs whose end by Ctrl-C is tested would not end.
signal.signal(signal.SIGINT, signal.default_int_handler)

# CI ends its output with this file. Removed, because a pytest within a test may fail on purpose.
FAILED_LIST = os.environ.pop("ETCRAY_TEST_FAILED_LIST", None)

# The tests start hundreds of Python processes: each would compile all sources anew.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# While a thread is in grpcio, its fork handlers abort some children, such as those of a starting Ray.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

# Nobody cuts the power of the etcds to compare with; a killed one has what it wrote without a sync, too. Only
# they are told: `etcray up` reads etcd's variables as well, and refuses this one.
EtcdCluster.environment = {**os.environ, "ETCD_UNSAFE_NO_FSYNC": "true"}

# Every run has the same examples, and no test is a matter of speed.
settings.register_profile(
    "etcray", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("etcray")
# Hypothesis would also draw the literals of all imported modules, which differ by commit and by selection.
providers._get_local_constants = lambda: providers._local_constants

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


@pytest.fixture(scope="session", autouse=True)
def offline_home(tmp_path_factory: pytest.TempPathFactory) -> None:
    """No Ray that a test starts contacts a metadata service or reports its use, however it is started."""
    home = tmp_path_factory.mktemp("home")
    for name in SHARED_WITH_REAL_HOME:
        if (real := Path.home() / name).exists():
            (home / name).symlink_to(real.resolve())
    # Go's build cache depends on the path of the modules, so a link would make it compile them all again.
    os.environ.setdefault("GOPATH", str(Path.home() / "go"))
    os.environ.update(prepare_offline_home(home), AWS_EC2_METADATA_DISABLED="true")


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


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(suites)
    pluginmanager.register(sharing)


def pytest_configure(config: pytest.Config) -> None:
    for plugin in ("tests.costs", "tests.failures", "tests.skips", "tests.temporary_files"):
        config.pluginmanager.import_plugin(plugin)
    if os.environ.get("ETCRAY_TEST_WHEEL") and not is_compiled():
        raise pytest.UsageError("ETCRAY_TEST_WHEEL is set, but this Python imports etcray uncompiled")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    terminalreporter.write_line(f"etcray is {'compiled' if is_compiled() else 'uncompiled'}")


def pytest_runtest_logreport(report: pytest.TestReport | pytest.CollectReport) -> None:
    if FAILED_LIST and report.failed:
        reason = " ".join(str(getattr(report.longrepr, "reprcrash", report.longrepr)).split())
        with open(FAILED_LIST, "a") as file:
            print(f"FAILED {report.nodeid}: {reason}", file=file)


pytest_collectreport = pytest_runtest_logreport


def pytest_collection() -> None:
    """Collecting makes many objects and little garbage. `pytest_collection_finish` turns this on again."""
    gc.disable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    """Every second worker of xdist collects from the other end. In a new checkout, each then compiles half of
    the modules, and finds the bytecode of the others."""
    report = yield
    worker = getattr(collector.config, "workerinput", {}).get("workerid", "gw0")
    if isinstance(collector, pytest.Directory) and int(worker.removeprefix("gw")) % 2:
        report.result.reverse()
    return report


@pytest.hookimpl(trylast=True)  # after `-m` has selected
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if hasattr(config, "workerinput"):
        # xdist needs the same order from all workers.
        items.sort(key=lambda item: (item.path.name not in STARTED_FIRST, item.path))
    sharing.sort_together(config, items)


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end: no collection of garbage has to look through them again."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)  # the default of 700 collects many times within one request
    gc.enable()
