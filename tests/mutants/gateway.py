"""Mistakes of gateways and of the client library: retries, limits, answers."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_PROPOSALS = "tests/gateway/test_proposals.py::test_"
_READS = "tests/gateway/test_reads.py::test_"
_STREAMS = "tests/gateway/test_streams.py::test_"
_HTTP2 = "tests/gateway/test_http2.py::test_"
_LOCK = "tests/gateway/test_lock.py::test_"

MUTANTS = (
    Mutant(
        "a batch that may have been applied is sent again under a new number",
        "G3",
        (Edit("Proposals.answered", "if attempts == 1:  #", "if attempts > 0:  #"),),
        (_PROPOSALS + "expired_session_is_an_error_when_the_batch_may_have_been_applied",),
    ),
    Mutant(
        "a command that timed out is proposed again under a new number",
        "G3",
        (
            Edit(
                "Proposals.tick",
                "                expired.append(flight.commands[flight.expired])\n",
                "                self._pending.append(flight.commands[flight.expired])\n",
            ),
        ),
        (_PROPOSALS + "command_that_nobody_answers_times_out_and_its_batch_is_still_finished",),
    ),
    Mutant(
        "a timeout looks like success",
        "G4",
        (
            Edit(
                "proposals.timed_out",
                'Result(ticket, error_by_number(TIMEOUT.number), 0, b"", MemberId(0), Term(0))',
                'Result(ticket, None, 0, b"", MemberId(0), Term(0))',
            ),
        ),
        (_PROPOSALS + "command_that_nobody_answers_times_out_and_its_batch_is_still_finished",),
    ),
    Mutant(
        "batches are acknowledged before those below them are answered",
        "G3",
        (
            Edit(
                "Proposals._acknowledge",
                "        while self._acknowledged + 1 in self._answered_ahead:\n"
                "            self._acknowledged += 1\n"
                "            self._answered_ahead.remove(self._acknowledged)\n",
                "        self._acknowledged = max(self._acknowledged, flight.sequence)\n",
            ),
        ),
        (_PROPOSALS + "acknowledged_rises_only_over_answered_batches",),
    ),
    Mutant(
        "batches leave before the session is open",
        "G3",
        (
            Edit(
                "Proposals.advance",
                "            self._open_session()\n            return\n",
                "            self._open_session()\n",
            ),
        ),
        (_PROPOSALS + "session_is_opened_before_the_first_batch",),
    ),
    Mutant(
        "a batch that a busy leader refused counts as done",
        "R23",
        (
            Edit(
                "routing.BatchRouter",
                "        self._again(now, send, PAUSE_SECONDS + _transfer_seconds(send.data))\n\n",
                "        self.remove(send.batch_id)\n\n",
            ),
        ),
        (_PROPOSALS + "busy_leader_is_asked_again_after_a_pause",),
    ),
    Mutant(
        "a deposed leader is believed",
        "G17",
        (
            Edit(
                "BatchRouter.observe_leader",
                "        if leader not in self._members or term < self.term:\n            return\n"
                "        if term == self.term and self.leader != NOBODY:\n            return\n",
                "        if leader not in self._members:\n            return\n",
            ),
        ),
        (_PROPOSALS + "deposed_leader_that_still_claims_to_lead_is_not_believed",),
    ),
    Mutant(
        "a silent leader is waited for although another one leads",
        "G17",
        (
            Edit(
                "BatchRouter.observe_leader",
                "            self._redirect()\n",
                "",
            ),
        ),
        (_PROPOSALS + "lost_reply_is_asked_for_again_and_applied_once",),
    ),
    Mutant(
        "a lost call is never repeated",
        "R23",
        (
            Edit(
                "BatchRouter.tick",
                "            elif silence >= self._lost_seconds(batch):\n",
                "            elif False:\n",
            ),
        ),
        (_PROPOSALS + "acknowledged_rises_only_over_answered_batches",),
    ),
    Mutant(
        "any number of commands may wait",
        "G13",
        (
            Edit(
                "Proposals.submit",
                "self.pending_count >= limits.PROPOSALS_PENDING_MAX or ",
                "",
            ),
        ),
        (_PROPOSALS + "commands_over_the_limit_are_refused",),
    ),
    Mutant(
        "any number of bytes may wait",
        "G13",
        (
            Edit(
                "Proposals.submit",
                " or waiting_bytes > limits.PENDING_BYTES_MAX:\n",
                ":\n",
            ),
        ),
        (_PROPOSALS + "commands_over_the_limit_of_bytes_are_refused_until_some_are_answered",),
    ),
    Mutant(
        "a change of members shares its batch",
        "R16",
        (
            Edit(
                "Proposals._send_batch",
                "            alone = command.kind in reconfigurations\n",
                "            alone = False\n",
            ),
        ),
        (_PROPOSALS + "change_of_members_is_alone_in_its_batch_wherever_it_waits",),
    ),
    Mutant(
        "linearizable reads go to any member",
        "R12",
        (Edit("Reads.encode_call", "(self._linearizable, bytes(", "(False, bytes("),),
        (_READS + "linearizable_reads_follow_the_leader",),
    ),
    Mutant(
        "a second answer to a read is taken for the next one",
        "R12",
        (
            Edit(
                "RequestBatcher.take",
                "flight = self._in_flight.pop(batch_id, None)",
                "flight = self._in_flight.get(batch_id)",
            ),
        ),
        (_READS + "second_answer_to_one_batch_changes_nothing",),
    ),
    Mutant(
        "requests of any size enter the log",
        "G15",
        (
            Edit(
                "check_size",
                "    if len(request) > LIMITS.request_bytes:\n",
                "    if False:\n",
            ),
        ),
        ("tests/gateway/test_grpc.py::test_request_between_the_two_limits_is_too_large_for_etcd",),
    ),
    Mutant(
        "a request of exactly the largest size is refused",
        "G15",
        (
            Edit(
                "check_size",
                "    if len(request) > LIMITS.request_bytes:\n",
                "    if len(request) >= LIMITS.request_bytes:\n",
            ),
        ),
        ("tests/gateway/test_grpc.py::test_largest_request_is_taken_and_a_large_answer_arrives_whole",),
    ),
    Mutant(
        "a transaction with a put is treated as a read",
        "M10",
        (
            Edit(
                "is_read_only_txn",
                '    return all(op.HasField("request_range") for ops in',
                '    return any(op.HasField("request_range") for ops in',
            ),
        ),
        ("tests/storage/machine/test_validate.py::test_only_ranges_make_a_txn_read_only",),
    ),
    Mutant(
        "the code of an error is another one",
        "G4",
        (
            Edit(
                "etcray_storage.errors",
                "FUTURE_REV: Final = _define(10, Code.OUT_OF_RANGE,",
                "FUTURE_REV: Final = _define(10, Code.INVALID_ARGUMENT,",
            ),
        ),
        ("tests/client/test_client.py::test_compacted_and_future_revisions_have_their_own_errors",),
    ),
    Mutant(
        "two errors have swapped their numbers",
        "G4",
        (
            Edit(
                "etcray_storage.errors",
                "COMPACTED: Final = _define(9, ",
                "COMPACTED: Final = _define(10, ",
            ),
            Edit(
                "etcray_storage.errors",
                "FUTURE_REV: Final = _define(10, ",
                "FUTURE_REV: Final = _define(9, ",
            ),
        ),
        ("tests/storage/test_errors.py::test_numbers_never_change_their_meaning",),
    ),
    Mutant(
        "a stream may send more than its window",
        "G13",
        (Edit("Http2._data", "        if stream.receive_window < 0:\n", "        if False:\n"),),
        (_STREAMS + "client_that_ignores_its_window_loses_its_stream_and_no_other",),
    ),
    Mutant(
        "what a lost stream had sent is never taken off the connection's window",
        "G10",
        (
            Edit(
                "Http2Writer._forget",
                "        self.give_back(stream.unconsumed_bytes)\n",
                "",
            ),
        ),
        (_STREAMS + "client_that_ignores_its_window_loses_its_stream_and_no_other",),
    ),
    Mutant(
        "a request's head is taken for an older one",
        "G4",
        (
            Edit(
                "http.http2.Http2._decode",
                "        if not self._decoder.is_steady:\n            self._heads.clear()\n",
                "",
            ),
        ),
        (_HTTP2 + "same_bytes_mean_something_else_when_the_table_has_changed",),
    ),
    Mutant(
        "header fields may go on for ever",
        "G13",
        (Edit("Http2._continuation", " or self._block_frames > BLOCK_FRAMES_MAX:", ":"),),
        (_HTTP2 + "mistake_after_which_nothing_can_be_trusted_ends_the_connection",),
    ),
    Mutant(
        "health is green without a read",
        "G19",
        (Edit("HealthChecks.overall", "await self._read(serializable=serializable)", "pass"),),
        ("tests/gateway/test_http.py::test_health_is_red_while_linearizable_reads_hang",),
    ),
    Mutant(
        "alarms do not matter to health",
        "G19",
        (
            Edit(
                "HealthChecks.overall",
                "            if name not in excluded:\n",
                "            if False:\n",
            ),
        ),
        ("tests/gateway/test_http.py::test_health_tells_alarms_unless_excluded",),
    ),
    Mutant(
        "a lock's waiter waits for the oldest key",
        "G4",
        (
            Edit(
                "LockQueue.wait_for_turn",
                "            before = _by_age(prefix, rpc.RangeRequest.DESCEND)\n"
                "            before.max_create_revision = place.revision - 1\n"
                "            while (answer",
                "            before = _by_age(prefix, rpc.RangeRequest.ASCEND)\n"
                "            before.max_create_revision = place.revision - 1\n"
                "            if (answer",
            ),
        ),
        (_LOCK + "one_client_at_a_time_holds_the_lock",),
    ),
    Mutant(
        "a waiter whose lease ended gets the lock",
        "L3",
        (
            Edit(
                "LockQueue.wait_for_turn",
                "        return own.header if there else None\n",
                "        return own.header\n",
            ),
        ),
        (_LOCK + "waiter_whose_lease_ended_is_told_so",),
    ),
    Mutant(
        "a waiter that leaves keeps its place",
        "G10",
        (
            Edit(
                "LockQueue.wait_for_turn",
                "            self._leave_later(place, call)\n            raise\n        there",
                "            raise\n        there",
            ),
        ),
        (_LOCK + "waiter_that_leaves_gives_up_its_place",),
    ),
    Mutant(
        "the client repeats a write that was sent",
        "G3",
        (
            Edit(
                "Attempts.after_failure",
                " and not (self._writes and was_seen)",
                "",
            ),
        ),
        ("tests/client/test_retry.py::test_write_that_was_sent_is_never_repeated",),
    ),
    Mutant(
        "a forked child releases the locks of its parent",
        "G10",
        (Edit("OwnedLease.check_process", "        if self.is_inherited:\n", "        if False:\n"),),
        ("tests/client/test_forks.py::test_clients_survive_forks[block]",),
    ),
    Mutant(
        "a client that does not read for a while is taken for one that vanished",
        "G10",
        (Edit("has_vanished", "repeated + asked > 1 and ", ""),),
        ("tests/gateway/test_vanished.py::test_client_that_does_not_read_for_long_gets_its_whole_answer",),
    ),
)
