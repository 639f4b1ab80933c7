"""Mistakes in watches: the ring of events, history, the gateways' hub."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_TEST_RING = "tests/gateway/watch/test_event_ring.py::test_"
_TEST_COMPACTED = "tests/gateway/watch/test_compacted.py::test_"
_TEST_HISTORY = "tests/gateway/watch/test_history.py::test_"
_TEST_HUB = "tests/gateway/watch/test_hub_random.py"
_TEST_WATCH = "tests/gateway/test_watch.py::test_"

MUTANTS = (
    Mutant(
        "a poll behind the floor is not told that it missed something",
        "W2",
        (Edit("EventRing._answer", "            if after < self._floor:\n", "            if False:\n"),),
        (_TEST_RING + "poll_behind_the_floor_reports_missed_events",),
    ),
    Mutant(
        "the floor of the ring is one revision too low",
        "W2",
        (
            Edit(
                "EventRing.append",
                "                self._floor = dropped.last()\n",
                "                self._floor = dropped.last() - 1\n",
            ),
        ),
        (_TEST_RING + "old_events_are_dropped_at_either_bound",),
    ),
    Mutant(
        "a snapshot leaves a gap in the ring",
        "W2",
        (
            Edit(
                "EventRing.reset",
                "            self._pieces.clear()\n"
                "            self._bytes = 0\n"
                "            self._floor = self._revision = revision\n",
                "            self._revision = revision\n",
            ),
        ),
        (_TEST_RING + "installed_snapshot_leaves_nothing_from_before",),
    ),
    Mutant(
        "a member that lags behind answers a poll",
        "W5",
        (
            Edit(
                "EventRing._answer",
                "            if self._closed or self._revision < after:\n",
                "            if self._closed:\n",
            ),
        ),
        (_TEST_RING + "poll_of_a_member_that_lags_behind_is_refused",),
    ),
    Mutant(
        "a poll cuts a revision in two",
        "W7",
        (
            Edit(
                "event_ring._cut",
                "            if change.main != main:\n                if size",
                "            if True:\n                if size",
            ),
        ),
        (_TEST_RING + "a_revision_is_never_cut_however_large_it_is",),
    ),
    Mutant(
        "the ring never forgets",
        "W12",
        (
            Edit(
                "EventRing.append",
                "            while self._bytes > self._bytes_max or revision",
                "            while False and revision",
            ),
        ),
        (_TEST_RING + "old_events_are_dropped_at_either_bound",),
    ),
    Mutant(
        "a compaction in the middle of a read of history is not noticed",
        "W8",
        (
            Edit(
                "read_past_events",
                "        if request.from_revision < compact_revision:\n",
                "        if False:\n",
            ),
        ),
        (_TEST_HISTORY + "compaction_right_before_the_rows_are_read_is_noticed",),
    ),
    Mutant(
        "history that is not applied yet is answered",
        "W5",
        (
            Edit(
                "read_past_events",
                "            if machine.revision < request.to_revision:\n",
                "            if False:\n",
            ),
        ),
        (_TEST_HISTORY + "revision_that_is_not_applied_yet_is_not_answered",),
    ),
    Mutant(
        "history leaves out deletions at the compact revision",
        "M3",
        (
            Edit(
                "read_past_events",
                "            if request.from_revision < machine.compact_revision:\n",
                "            if request.from_revision <= machine.compact_revision:\n",
            ),
        ),
        (_TEST_HISTORY + "deletion_at_the_compact_revision_is_still_there",),
    ),
    Mutant(
        "the past is read from tables that lack the newest rows",
        "W2",
        (Edit("read_past_events", "                tables.stage(flush)\n", "                pass\n"),),
        (_TEST_HISTORY + "past_is_complete_in_order_and_with_previous_pairs",),
    ),
    Mutant(
        "watchers that are behind get live events as well",
        "W1",
        (
            Edit(
                "WatchHub._receive",
                "                if not watcher.synced or watcher.position > piece.through:\n",
                "                if watcher.position > piece.through:\n",
            ),
        ),
        (_TEST_HUB,),
    ),
    Mutant(
        "a watcher is handed over with a revision missing",
        "W2",
        (
            Edit(
                "WatchHub.move_on",
                "        if position > self.position:\n            watcher.synced = True\n",
                "        if position >= self.position:\n            watcher.synced = True\n",
            ),
        ),
        (_TEST_HUB,),
    ),
    Mutant(
        "a read of the past is delivered from its beginning",
        "W1",
        (
            Edit(
                "Piece.from_revision",
                "        return bisect_left(hits, revision, key=self.revisions.__getitem__)\n",
                "        return 0\n",
            ),
        ),
        (_TEST_HUB,),
    ),
    Mutant(
        "watchers that missed events go on as if nothing had happened",
        "W2",
        (
            Edit(
                "WatchHub._skip",
                "                if watcher.synced and watcher.position <= revision:\n",
                "                if False:\n",
            ),
        ),
        (_TEST_HUB,),
    ),
    Mutant(
        "a batch's first response names the revision of the last",
        "W3",
        (
            Edit(
                "Piece.encode",
                "self._responses(group, group_size, group_first, last, watcher.fragment)",
                "self._responses(group, group_size, group_first, self.through, watcher.fragment)",
            ),
        ),
        ("tests/gateway/watch/test_responses.py::test_header_never_promises_more_than_was_sent_so_far",),
    ),
    Mutant(
        "progress is reported for watchers that are behind",
        "W3",
        (
            Edit(
                "gateway.watch.hub.WatchHub._report_stream",
                " or not stream.all_synced(self.position):",
                ":",
            ),
        ),
        (_TEST_WATCH + "requested_progress_is_for_the_whole_stream_and_only_if_all_are_there",),
    ),
    Mutant(
        "a watcher of the future is told of progress",
        "W5",
        (
            Edit(
                "WatchStream.all_synced",
                "all(w.synced and revision >= w.progress_from for w",
                "all(w.synced for w",
            ),
        ),
        ("tests/gateway/watch/test_hub.py::test_watcher_of_a_future_revision_gets_nothing_before_it",),
    ),
    Mutant(
        "an idle watcher hears of no progress",
        "W6",
        (
            Edit(
                "WatchHub._report_progress",
                "            watcher.quiet = True\n        if wanting:\n",
                "        if wanting:\n",
            ),
        ),
        (
            "tests/gateway/watch/test_hub.py::test_idle_watcher_gets_progress_notifications_while_others_write",
        ),
    ),
    Mutant(
        "a watcher that found no room is forgotten",
        "W4",
        (
            Edit(
                "WatchHub._taken",
                "            for watcher in stream.parked:\n"
                "                self.catch_ups.wait(watcher)\n"
                "            stream",
                "            stream",
            ),
        ),
        (_TEST_HUB,),
    ),
    Mutant(
        "a stream's queue has no bound",
        "W12",
        (
            Edit(
                "WatchStream.has_room",
                "        if crowded or len(self.queue) >= WATCH_STREAM_RESPONSES_MAX:\n"
                "            return False\n"
                "        return self.queued_bytes + size <= WATCH_STREAM_BYTES_MAX\n",
                "        return True\n",
            ),
        ),
        ("tests/gateway/test_watch.py", _TEST_HUB),
    ),
    Mutant(
        "a new watcher asks a follower whether its past is compacted",
        "W8",
        (Edit("WatchFeed._read", "catch_up.unchecked or ", ""),),
        (_TEST_COMPACTED + "followers_that_have_not_applied_a_compaction_serve_no_new_watcher",),
    ),
    Mutant(
        "a watcher whose past is compacted waits for ever",
        "W8",
        (
            Edit(
                "CatchUps.answered",
                "                    hub.cancel_compacted(watcher, reply.compact_revision)\n",
                "                    self.wait(watcher)\n",
            ),
        ),
        (_TEST_WATCH + "compacted_start_is_created_and_then_canceled",),
    ),
    Mutant(
        "a watch id may be given twice",
        "W9",
        (
            Edit(
                "WatchHub._refusal",
                "        if watch_id and watch_id in stream.watchers:\n",
                "        if False:\n",
            ),
        ),
        ("tests/gateway/watch/test_hub.py::test_id_that_is_taken_is_refused_and_its_watch_goes_on",),
    ),
    Mutant(
        "a client's own earlier write is news",
        "W5",
        (
            Edit(
                "WatchHub.create_plain",
                "        current = max(position, answered_revision)\n",
                "        current = position\n",
            ),
        ),
        ("tests/gateway/watch/test_hub.py::test_new_watcher_starts_after_a_write_that_the_hub_has_not_seen",),
    ),
    Mutant(
        "the filters for puts and deletions are swapped",
        "W11",
        (
            Edit(
                "Piece._by_revision",
                "            if watcher.no_delete if event[0] == _DELETION else watcher.no_put:\n",
                "            if watcher.no_put if event[0] == _DELETION else watcher.no_delete:\n",
            ),
        ),
        (_TEST_WATCH + "filters_leave_out_what_is_not_wanted",),
    ),
    Mutant(
        "a revision is split although no fragments were asked for",
        "W7",
        (
            Edit(
                "Piece._responses",
                "        if not fragment or size < WATCH_FRAGMENT_BYTES:\n",
                "        if size < WATCH_FRAGMENT_BYTES:\n",
            ),
        ),
        ("tests/gateway/watch/test_responses.py::test_header_never_promises_more_than_was_sent_so_far",),
    ),
    Mutant(
        "a range's end belongs to it",
        "A6",
        (
            Edit(
                "Bucket.holds",
                "(self.range_end == UNBOUNDED or key < self.range_end)",
                "(self.range_end == UNBOUNDED or key <= self.range_end)",
            ),
        ),
        ("tests/gateway/watch/test_index.py",),
    ),
)
