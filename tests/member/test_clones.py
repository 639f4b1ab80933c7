"""A copy of a member's directory must never give that member a second vote."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest

from etcray.member.member import Member
from etcray.protocol.envelope import Envelope
from etcray.protocol.spec import ClusterSpec, MinimumState
from etcray.supervisor.minimum_state import raised
from etcray.supervisor.placement.disks import Copy, inspector
from etcray_storage.errors import QuarantinedError
from etcray_storage.files.data_directory import read_identity
from tests.member.local_cluster import LocalCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def requiring(spec: ClusterSpec, minimum: MinimumState) -> ClusterSpec:
    """Of its last member."""
    *others, last = spec.members
    return msgspec.structs.replace(spec, members=(*others, msgspec.structs.replace(last, minimum=minimum)))


def test_an_outdated_clone_is_refused_and_the_original_goes_on(tmp_path: Path) -> None:
    with LocalCluster(tmp_path / "data") as cluster:
        spec = cluster.spec.members[-1]
        path = Path(spec.data_directory)
        cluster.leader()
        cluster.stop(spec.id)
        shutil.copytree(path, tmp_path / "earlier start")
        shutil.copytree(path, tmp_path / "same start")
        cluster.start(spec.id)
        shutil.copy(path / "identity.json", tmp_path / "same start")
        cluster.publish(spec.id)
        committed = cluster.leader().status().commit_index
        original = cluster.board.members[spec.id]
        wait_for(lambda: original.status().applied_index >= committed or None, "the entry on all members")
        minimum = MinimumState()
        for member in cluster.board.members.values():
            minimum = raised(minimum, spec.id, member.status(), is_synced=True)
        cluster.stop(spec.id)
        cluster.spec = requiring(cluster.spec, minimum)
        path.rename(tmp_path / "original")

        for clone, why in (("earlier start", "from start 1 of 2"), ("same start", "its log ends at entry")):
            (tmp_path / clone).rename(path)
            for _ in range(2):  # an attempt does not make it newer
                with pytest.raises(QuarantinedError, match=f"outdated copy.*{why}"):
                    cluster.start(spec.id)
            assert read_identity(path) is not None, "it is not quarantined"
            path.rename(tmp_path / clone)

        (tmp_path / "original").rename(path)
        cluster.start(spec.id)
        assert cluster.board.members[spec.id].status().last_index >= committed


def test_a_search_tells_a_copy_from_a_moved_directory_and_whether_its_member_had_stopped(tmp_path):
    def marks(directory: Path) -> tuple[bool, bool]:
        found = Copy(*inspector()(str(directory)))
        return found.is_copied, found.is_stopped

    with LocalCluster(tmp_path / "data") as cluster:
        spec = cluster.spec.members[-1]
        path = Path(spec.data_directory)
        cluster.leader()
        subprocess.run(["cp", "-a", path, tmp_path / "running"], check=False)  # files may vanish meanwhile
        assert (marks(path), marks(tmp_path / "running")) == ((False, False), (True, False))
        cluster.stop(spec.id)
        path.rename(tmp_path / "moved")
        shutil.copytree(tmp_path / "moved", path)
        assert (marks(tmp_path / "moved"), marks(path)) == ((False, True), (True, True))
        cluster.start(spec.id)
        assert marks(path) == (False, False)


def test_a_member_does_not_vote_in_terms_that_a_clone_may_have_seen_and_ignores_its_messages(tmp_path):
    with LocalCluster(tmp_path) as cluster:
        term = cluster.leader().status().term + 5
    peer, _, spec = cluster.spec.members
    member = Member(requiring(cluster.spec, MinimumState(term=term)), spec.name)
    member.open()
    try:
        opened = member._require_open()
        assert (opened.storage.log.hard_state.term, opened.storage.log.hard_state.vote) == (term, spec.id)
        member.fence({peer.id: 4})
        member.fence({peer.id: 2})
        letters = [Envelope(cluster.spec.cluster_id, peer.id, start, spec.id, []) for start in (3, 4)]
        assert [opened.fence.admits(letter) for letter in letters] == [False, True]
    finally:
        member.close()
