"""A member's status under etcd's names."""

from __future__ import annotations

from typing import Final

from etcray.gateway.metrics.text import Page, labels
from etcray.gateway.services.context import CLUSTER_VERSION, SERVER_VERSION
from etcray.health.alarms import alarm_name
from etcray.protocol.counts import MemberCounts
from etcray.protocol.member import MemberStatus
from etcray.support.quantities import show_key
from etcray_storage.protocol.limits import DISK_FREE_LOW_BYTES
from etcray_storage.protocol.types import NOBODY


def add_member(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    _add_server(page, status, counts)
    _add_disk(page, status, counts)
    _add_quotas(page, status)
    _add_store(page, status, counts)
    _add_network(page, status, counts)
    _add_own(page, status, counts)
    page.process(counts.process)
    page.gauge("os_fd_used", "Open file descriptors.", counts.process.open_files)
    page.gauge("os_fd_limit", "Limit on open file descriptors.", counts.process.open_files_max)


def _add_server(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    gauge = page.gauge
    member = f"{status.member:x}"
    gauge("etcd_server_id", "Member ID, as a label.", 1, server_id=member)
    gauge(
        "etcd_server_version",
        "etcd version whose API is served, as a label.",
        1,
        server_version=SERVER_VERSION,
    )
    gauge(
        "etcd_cluster_version",
        "etcd cluster version, as a label.",
        1,
        cluster_version=CLUSTER_VERSION.rpartition(".")[0],
    )
    gauge("etcd_server_has_leader", "1 if the member knows a leader, else 0.", int(status.leader != NOBODY))
    gauge("etcd_server_is_leader", "1 if the member is the leader, else 0.", int(status.role == "leader"))
    gauge("etcd_server_is_learner", "1 if the member is a learner, else 0.", int(status.is_learner))
    page.counter(
        "etcd_server_leader_changes_seen_total", "Leader changes seen by the member.", counts.leader_changes
    )
    gauge("etcd_server_proposals_committed_total", "Committed Raft log entries.", status.commit_index)
    gauge("etcd_server_proposals_applied_total", "Applied Raft log entries.", status.applied_index)
    pending = max(0, status.last_index - status.commit_index)
    gauge("etcd_server_proposals_pending", "Raft log entries that are not committed yet.", pending)
    failed = counts.failed_proposals
    page.counter(
        "etcd_server_proposals_failed_total",
        "Proposals that were rejected, or lost in a leader change.",
        failed,
    )
    page.gauges(
        "etcd_debugging_server_alarms",
        "Active alarms.",
        [
            (labels(server_id=f"{raised_for:x}", alarm_type=alarm_name(kind)), 1)
            for raised_for, kind in status.alarms
        ],
    )


def _add_disk(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    writes, commits = counts.log_writes, counts.table_writes
    page.histograms(
        "etcd_disk_wal_fsync_duration_seconds", "Latency of a log write, including its fsync.", [("", writes)]
    )
    page.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", counts.log_bytes)
    page.histograms(
        "etcd_disk_backend_commit_duration_seconds",
        "Latency of a flush to the MVCC tables, including its fsync.",
        [("", commits)],
    )
    page.histograms(
        "etcd_disk_backend_defrag_duration_seconds", "Defragmentation time.", [("", counts.defragmentations)]
    )
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the MVCC tables on disk.", status.size_bytes)
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the MVCC tables, excluding space that compaction and defragmentation can free.",
        status.size_in_use_bytes,
    )
    room = status.free_bytes - DISK_FREE_LOW_BYTES
    if status.quota_bytes:
        room = min(room, status.quota_bytes - status.size_in_use_bytes)
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Table size at which puts would be rejected, by the quota or by a full disk.",
        status.size_bytes + max(0, room),
    )


def _add_quotas(page: Page, status: MemberStatus) -> None:
    """Add the prefix quotas, if there are any."""
    named = [(labels(prefix=show_key(key)), used, quota) for key, used, quota in status.prefix_quotas]
    if named:
        used = [(name, one) for name, one, _ in named]
        page.gauges(
            "etcray_prefix_size_bytes", "Bytes of keys and values under a prefix that has a quota.", used
        )
        page.gauges(
            "etcray_prefix_quota_bytes", "Quota of a prefix.", [(name, one) for name, _, one in named]
        )


def _add_store(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    page.counter("etcd_mvcc_put_total", "Puts applied.", counts.puts)
    page.counter("etcd_mvcc_delete_total", "Deletes applied.", counts.deletes)
    page.counter("etcd_mvcc_range_total", "Range requests served by this member.", counts.ranges)
    page.counter("etcd_mvcc_txn_total", "Transactions applied.", counts.txns)
    page.gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", counts.keys)
    page.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", status.revision)
    compacted = status.compact_revision
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction; -1 if there was none.",
        compacted,
    )


_OF_PEERS: Final = (
    ("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", "To", "sent_bytes"),
    ("etcd_network_peer_received_bytes_total", "Bytes received from a peer.", "From", "received_bytes"),
    ("etcd_network_peer_sent_failures_total", "Failed sends to a peer.", "To", "failures"),
    ("etcd_network_snapshot_send_success", "Successful snapshot sends.", "To", "snapshots_sent"),
    (
        "etcd_network_snapshot_send_failures",
        "Failed snapshot sends.",
        "To",
        "snapshots_failed",
    ),
)
"""Metric, what it is about, its label, and the field of `PeerCounts`."""


def _add_network(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    own = f"{status.member:x}"
    peers = [(f"{peer.member:x}", peer) for peer in counts.peers]
    page.gauges(
        "etcd_network_active_peers",
        "1 for each connected peer, else 0.",
        [(labels(Local=own, Remote=name), int(peer.is_connected)) for name, peer in peers],
    )
    for metric, about, label, field in _OF_PEERS:
        counted = [(labels(**{label: name}), getattr(peer, field)) for name, peer in peers]
        page.counters(metric, about, counted)
    page.histograms(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to a peer.",
        [(labels(To=name), peer.round_trips) for name, peer in peers],
    )


def _add_own(page: Page, status: MemberStatus, counts: MemberCounts) -> None:
    page.gauge(
        "etcray_member_info",
        "Name, Ray node and data directory of the member, as labels.",
        1,
        member=status.name,
        ray_node=status.ray_node,
        directory=status.data_directory,
    )
    page.counter("etcray_member_starts_total", "Times the member has been started.", status.incarnation)
    page.gauge(
        "etcray_member_ready", "0 while the member catches up after a start, else 1.", int(status.ready)
    )
    page.gauge("etcray_disk_free_bytes", "Free space on the member's disk.", status.free_bytes)
    page.gauge("etcray_leases", "Active leases.", counts.leases)
    page.gauge(
        "etcray_duckdb_waiting_rows",
        "Rows that are in the log and not yet flushed to DuckDB.",
        counts.waiting_rows,
    )
    page.gauge("etcray_value_cache_bytes", "Size of the value cache; see --cache-bytes.", counts.cached_bytes)
    page.gauge("etcray_uncached_values", "Keys whose value is on disk only.", counts.uncached_values)
    page.counter("etcray_value_cache_misses_total", "Values read from the tables.", counts.cache_misses)
    page.gauge(
        "etcray_history_unread_revisions",
        "Revisions that the history has not read from this member yet.",
        counts.unread_revisions,
    )
