"""A defragmentation drops the Raft log, but not what a peer still needs from the leader."""

import pytest

from tests.member.local_cluster import STEADY, LocalCluster
from tests.waiting import wait_for


@pytest.mark.slow
def test_the_leader_keeps_what_an_absent_member_lacks_until_it_is_back(tmp_path):
    with LocalCluster(tmp_path, timing=STEADY) as cluster:
        cluster.open_session(1)
        cluster.wait_until_equal()
        leader = cluster.leader()
        absent = next(one.id for one in cluster.spec.members if one.id != leader.spec.id)
        cluster.stop(absent)
        opened = leader._require_open()
        had = opened.storage.log.last_index
        cluster.put(1, 1, b"key", b"value")
        leader.defragment()
        assert opened.storage.log.base_index <= had < opened.storage.log.retired_through
        cluster.start(absent)
        assert cluster.wait_until_equal() == {b"key": b"value"}

        def is_dropped():
            opened.storage.flush()
            return opened.storage.log.base_index == opened.storage.log.retired_through or None

        wait_for(is_dropped, "the retired entries to be dropped")
