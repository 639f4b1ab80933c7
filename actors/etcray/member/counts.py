"""Copies a member's counters, for its status."""

from __future__ import annotations

from etcray.member.consensus.peer_links import PeerLinks
from etcray.member.feeds.row_feed import CopyProgress
from etcray.member.replica import Replica
from etcray.member.storage import MemberStorage
from etcray.protocol.counts import MemberCounts, PeerCounts, durations
from etcray.support.process_usage import own_usage
from etcray_storage.log import LogWriter


def count(
    replica: Replica, storage: MemberStorage, writer: LogWriter, links: PeerLinks, history: CopyProgress
) -> MemberCounts:
    with replica.applier.state:
        machine = replica.applier.machine
        puts, deletes = machine.writes
        ranges, txns = machine.ranges, machine.txns
        keys, leases = machine.key_count, len(machine.leases)
        revision, waiting_rows = machine.revision, machine.unflushed_rows
    has_history = storage.cluster.history is not None
    received = replica.exchange.received_bytes
    return MemberCounts(
        log_writes=durations(writer.writes),
        log_bytes=writer.written_bytes,
        table_writes=durations(storage.table_writes),
        defragmentations=durations(storage.defragmentations),
        leader_changes=replica.driver.leader_changes,
        failed_proposals=replica.calls.failed_proposals,
        puts=puts,
        deletes=deletes,
        ranges=ranges,
        txns=txns,
        keys=keys,
        leases=leases,
        waiting_rows=waiting_rows + storage.tables.staged_rows,
        unread_revisions=max(0, revision - history.read_through) if has_history else 0,
        peers=[
            PeerCounts(
                peer.member,
                peer.is_reached,
                peer.sent_bytes,
                received.get(peer.member, 0),
                peer.failures,
                durations(peer.round_trips),
                peer.snapshots_sent,
                peer.snapshots_failed,
                links.problem(peer.member),
            )
            for peer in replica.peers.all
        ],
        process=own_usage(),
        cached_bytes=machine.cached_bytes,
        uncached_values=machine.uncached_values,
        cache_misses=replica.applier.values.misses,
    )
