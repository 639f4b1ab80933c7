"""A pytest plugin: the tests of one process share a Ray and a cluster, because a start costs seconds.

Files that use them are sorted together. Each is stopped before the first file that does not use it: an idle
cluster takes a fifth of a core, and a process can be connected to only one Ray. Both are also stopped after a
failure, which may have left them broken.
"""

from __future__ import annotations

import uuid
from collections import defaultdict
from contextlib import ExitStack, nullcontext, suppress

import pytest

from etcray.client import NotFoundError
from etcray.runtime import ray_connection
from tests.elections import LONG_ELECTION_MS

FIXTURES = frozenset({"own_ray", "shared_cluster"})


class Shared:
    def __init__(self):
        self.used_by_file = defaultdict(set)
        self._ray = self._cluster = None
        self._cluster_cleanup = ExitStack()

    def start_ray(self):
        self._ray = self._ray or ray_connection.start_own()

    def cluster(self, tmp_path_factory):
        from etcray import Cluster

        if self._cluster is None:
            directory = tmp_path_factory.mktemp("shared-cluster")
            options = {"listen": "127.0.0.1:0", "election_timeout": LONG_ELECTION_MS}
            launched = Cluster.launch(nodes=3, name="shared", data_dir=directory, **options)
            self._cluster = self._cluster_cleanup.enter_context(launched)
        return self._cluster

    def stop_all_but(self, used):
        if "shared_cluster" not in used:
            self._cluster = None
            self._cluster_cleanup.close()
        if "own_ray" not in used and self._ray is not None:
            session, self._ray = self._ray, None
            ray_connection.leave(session)


SHARED = pytest.StashKey[Shared]()
NEXT_FILE = pytest.StashKey[object]()


def pytest_configure(config):
    config.stash[SHARED] = Shared()


def sort_together(config, items):
    """Keeps the order of all other files, which come first. A test that uses `getfixturevalue` for the
    cluster says so with `mark.cluster(shared=True)`."""
    used = config.stash[SHARED].used_by_file
    for item in items:
        used[item.path] |= FIXTURES if _is_marked(item, "shared") else FIXTURES & {*item.fixturenames}
    items.sort(key=lambda item: len(used[item.path]))


def _is_marked(item, keyword):
    return any(marker.kwargs.get(keyword) for marker in item.iter_markers("cluster"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item, nextitem):
    item.config.stash[NEXT_FILE] = nextitem and nextitem.path


@pytest.fixture(scope="session")
def shared(request, run_directory, offline_home):
    yield request.config.stash[SHARED]
    request.config.stash[SHARED].stop_all_but(())


@pytest.fixture(scope="module")
def own_ray(request, shared):
    """One Ray for all clusters that tests launch in this process."""
    failed_before = request.session.testsfailed
    shared.start_ray()
    yield
    has_failed = request.session.testsfailed > failed_before
    shared.stop_all_but(() if has_failed else shared.used_by_file[request.config.stash.get(NEXT_FILE, None)])


@pytest.fixture(scope="module")
def shared_cluster(own_ray, shared, tmp_path_factory):
    """For a fixture of a whole file. Tests use `cluster`."""
    return shared.cluster(tmp_path_factory)


@pytest.fixture
def cluster(request, shared_cluster):
    """Three members, a gateway and the history, with default options except for a long election timeout.
    An unplanned election fails the test: see `tests.elections`.

    Earlier tests have written keys, and may have restarted or replaced any actor. A test keeps its keys under
    `prefix`, and leaves three voters, the settings as they were, and no compaction."""
    from tests.cluster.leaders import without_unplanned_election
    from tests.cluster.writers import wait_until_healed

    wait_until_healed(shared_cluster, shared_cluster.status())
    with shared_cluster.client(60) as kv:
        for lease in kv.leases():  # its expiry would add a revision in the middle of this test
            with suppress(NotFoundError):
                kv.find_lease(lease).revoke()
    is_planned = _is_marked(request.node, "elections")
    with nullcontext() if is_planned else without_unplanned_election(shared_cluster):
        yield shared_cluster


@pytest.fixture
def prefix():
    """A prefix under which no other test has keys."""
    return f"/{uuid.uuid4().hex}/"
