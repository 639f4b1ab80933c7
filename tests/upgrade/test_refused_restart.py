"""Before `etcray restart` changes anything, it waits for a whole cluster, and refuses one that is too old."""

import pytest
from msgspec.structs import replace

from etcray.errors import ClusterRunningError, NotReadyError
from etcray.launching import finding
from etcray.operations import restarting
from etcray.protocol.status import encode_status
from etcray.support import release
from etcray_storage.protocol import versions
from tests.cli.test_running_clusters import STATUS
from tests.upgrade.releases import NEWEST_OLDER_VERSION as OLDER
from tests.upgrade.releases import RELEASED_VERSION
from tests.upgrade.test_launchers import status_with


class ChangedError(Exception):
    pass


class Cluster:
    """Shows each status once, and then stays at the last."""

    name = "c"

    def __init__(self, *statuses):
        self._left = list(statuses)

    def status(self):
        return self._left.pop(0) if len(self._left) > 1 else self._left[0]

    def configure(self, **_):
        raise ChangedError


WHOLE = replace(STATUS, cluster_version=versions.NEWEST)
ELECTING = replace(WHOLE, serving=False, leader=0)
MEMBER_DOWN = replace(WHOLE, members=(replace(WHOLE.members[0], phase="starting"),))


def test_a_restart_waits_out_an_election_and_the_restart_of_a_member(monkeypatch):
    monkeypatch.setattr(restarting, "POLL_SECONDS", 0.0)
    cluster, told = Cluster(ELECTING, ELECTING, MEMBER_DOWN, WHOLE), []
    with pytest.raises(ChangedError):
        restarting.restart(cluster, 60, told.append, holds=True)
    assert told == ["waiting for the cluster to serve", f"waiting for {WHOLE.members[0].name} to serve"]


@pytest.mark.parametrize("status", [ELECTING, MEMBER_DOWN])
def test_a_cluster_that_does_not_become_whole_is_left_alone(status):
    with pytest.raises(NotReadyError, match="to serve; nothing was restarted"):
        restarting.restart(Cluster(status), 0.01, print, holds=True)


@pytest.mark.parametrize(
    "encoded",
    [
        pytest.param(encode_status(status_with(OLDER, OLDER)), id="all"),
        pytest.param(encode_status(status_with(RELEASED_VERSION, OLDER)), id="the members"),
        pytest.param(encode_status(status_with("", "")), id="without versions"),
        pytest.param(b"\x80", id="other fields"),
    ],
)
def test_an_older_release_is_refused(monkeypatch, encoded):
    monkeypatch.setattr(release, "VERSION", "0.4.20270110000000+g0123abcd")
    with pytest.raises(
        ClusterRunningError, match=r"too old .* nothing was changed. .*etcray down .*etcray up"
    ):
        finding.supported_status(STATUS.name, encoded)


@pytest.mark.parametrize("version", [RELEASED_VERSION, "0.4.20270110000000+g0123abcd", "0.3", "unknown"])
def test_the_released_version_and_those_of_unknown_age_are_accepted(monkeypatch, version):
    monkeypatch.setattr(release, "VERSION", "1")
    assert finding.supported(status_with(version, version))


def test_an_editable_install_with_an_old_number_accepts_its_own_cluster(monkeypatch):
    monkeypatch.setattr(release, "VERSION", OLDER)
    assert finding.supported(status_with(OLDER, OLDER))
