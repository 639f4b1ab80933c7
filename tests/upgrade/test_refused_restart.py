"""`etcray restart` refuses a cluster that is too old for a rolling upgrade, before it changes anything."""

import pytest
from msgspec.structs import replace

from etcray.errors import ClusterRunningError
from etcray.launching import finding
from etcray.operations import restarting
from etcray.protocol.status import encode_status
from etcray.support import release
from etcray_storage.protocol import versions
from tests.cli.test_running_clusters import STATUS
from tests.upgrade.releases import RELEASED_VERSION
from tests.upgrade.test_launchers import status_with

OLDER = "0.2.20270102031218+g3668e8d9"


class ChangedError(Exception):
    pass


class Cluster:
    """Shows each cluster version once, and then stays at the last."""

    name = "c"

    def __init__(self, configured, *in_use):
        self.status = lambda: replace(
            STATUS,
            configured_version=configured,
            cluster_version=left.pop(0) if len(left) > 1 else left[0],
        )
        left = list(in_use)

    def configure(self, **_):
        raise ChangedError


@pytest.mark.parametrize("configured", [9, versions.FLOOR])
def test_a_cluster_version_below_the_floor_is_refused(monkeypatch, configured):
    monkeypatch.setattr(restarting, "RAISE_SECONDS", 0.01)
    remedies = "version 9, .* nothing was changed. .*config set --name c cluster-version=10.*down --name c"
    with pytest.raises(ClusterRunningError, match=remedies):
        restarting.restart(Cluster(configured, 9), 60, print, holds=True)


def test_a_restart_may_follow_the_remedy_at_once():
    with pytest.raises(ChangedError):
        restarting.restart(Cluster(versions.FLOOR, 9, 9, versions.FLOOR), 60, print, holds=True)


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
    monkeypatch.setattr(release, "VERSION", "0.3.20270110000000+g0123abcd")
    with pytest.raises(
        ClusterRunningError, match=r"too old .* nothing was changed. .*etcray down .*etcray up"
    ):
        finding.supported_status(STATUS.name, encoded)


@pytest.mark.parametrize("version", [RELEASED_VERSION, "0.3.20270110000000+g0123abcd", "0.3", "unknown"])
def test_the_released_version_and_those_of_unknown_age_are_accepted(monkeypatch, version):
    monkeypatch.setattr(release, "VERSION", "1")
    assert finding.supported(status_with(version, version))


def test_an_editable_install_with_an_old_number_accepts_its_own_cluster(monkeypatch):
    monkeypatch.setattr(release, "VERSION", OLDER)
    assert finding.supported(status_with(OLDER, OLDER))
