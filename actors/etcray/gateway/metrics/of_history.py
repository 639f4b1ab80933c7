"""The history's metrics."""

from __future__ import annotations

from etcray.gateway.metrics.text import Page
from etcray.protocol.history import HistoryStatus


def add_history(page: Page, status: HistoryStatus) -> None:
    page.gauge("etcray_history_revision", "Latest revision in the history.", status.revision)
    page.gauge("etcray_history_first_revision", "Oldest revision that can be queried.", status.first_revision)
    page.gauge(
        "etcray_history_lag_revisions",
        "Revisions by which the history lags the members.",
        status.lag_revisions,
    )
    page.gauge(
        "etcray_history_following",
        "1 while the history receives new revisions, else 0.",
        int(status.is_following),
    )
    page.gauge("etcray_history_gaps", "Revision ranges missing from the history.", len(status.gaps))
    page.gauge("etcray_history_rows", "Rows in the history.", status.rows)
    page.gauge("etcray_history_size_bytes", "Size of the history on disk.", status.size_bytes)
    page.gauge("etcray_history_queries", "SQL queries currently running.", status.queries)
    if status.backup is not None:
        seconds = status.backup.time_ms / 1000
        page.gauge(
            "etcray_history_backup_timestamp_seconds", "Unix time of the latest scheduled backup.", seconds
        )
    if (follow := status.follow) is not None:
        page.gauge(
            "etcray_follow_lag_seconds",
            "Time since the copy last had all changes of its source (--follow).",
            follow.lag_seconds,
        )
        page.gauge(
            "etcray_follow_lag_revisions",
            "Revisions by which the copy lags its source.",
            follow.lag_revisions,
        )
        page.gauge(
            "etcray_follow_up",
            "1 while the source's changes arrive, else 0.",
            int(follow.state == "following"),
        )
    page.counter("etcray_history_queries_total", "SQL queries received.", status.query_count)
