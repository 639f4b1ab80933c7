"""A watch from below a compaction that was answered is cancelled, whichever member supplies live events."""

import random
import time
from contextlib import ExitStack

import pytest

from etcray import Client
from etcray.client import CompactedError
from etcray.protocol.spec import Timing
from tests.gateway.metrics.served_cluster import ServedCluster

pytestmark = pytest.mark.slow

PATIENT = Timing(heartbeat_ms=30, election_ms=20_000)


@pytest.mark.parametrize("seed", range(3))
def test_followers_that_have_not_applied_a_compaction_serve_no_new_watcher(tmp_path, monkeypatch, seed):
    monkeypatch.setattr("etcray.gateway.watch.feed.AVOID_SECONDS", 3600.0)
    monkeypatch.setattr("etcray.gateway.watch.feed.SILENCE_SECONDS", 3600.0)
    rng = random.Random(seed)
    with ServedCluster(tmp_path, timing=PATIENT) as cluster, Client(cluster.address) as client:
        # As after an election: the new leader has refused a poll while it knew of no leader.
        cluster.server.watches._failed_at[cluster.leader().spec.id] = time.monotonic()
        revisions = [client.put("key", str(number)).revision for number in range(rng.randint(2, 20))]
        cluster.wait_until_equal()
        compacted = rng.choice(revisions[1:])
        with ExitStack() as not_applying:
            for member in cluster.followers():
                not_applying.enter_context(cluster.board.members[member]._require_open().applier._apply_lock)
            client.compact(compacted)
            start = rng.randrange(1, compacted)
            with pytest.raises(CompactedError), client.watch("key", start_revision=start) as events:
                next(events)
            with client.watch("key", start_revision=compacted) as events:
                assert next(events).revision == compacted
