"""Mistakes in the Python client: its leases, its shared objects, and what the clients of a process share."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_INTERRUPTIONS = "tests/client/test_interruptions.py::test_"
_INTERLEAVED = "tests/client/objects/test_interleaved.py::test_"
_HOLDERS = "tests/client/objects/test_holder_leases.py::test_"
_VALUES = "tests/client/objects/test_values.py::test_"
_LOSSES = "tests/client/test_losses.py::test_"
_SHARING = "tests/client/test_sharing.py::test_"

MUTANTS = (
    Mutant(
        "garbage is collected while a task runs",
        "C1",
        (Edit("_Keeper.do_round", " and ray_private.running_task() is None", ""),),
        (_LOSSES + "a_cycle_is_collected_only_between_tasks_and_its_callback_is_called",),
    ),
    Mutant(
        "a dropped lease is not reported",
        "C2",
        (Edit("OwnedLease.__del__", "renewal.dropped = self", "pass"),),
        (_LOSSES + "a_cycle_is_collected_only_between_tasks_and_its_callback_is_called",),
    ),
    Mutant(
        "a failed call keeps the locks of its task",
        "G10",
        (Edit("Caller._repeat", "del decision", "pass"),),
        (_LOSSES + "the_lock_of_a_failed_task_ends_while_the_next_task_runs",),
    ),
    Mutant(
        "a closed client does not report its leases",
        "C2",
        (Edit("LeaseRenewer.close", "report_closed(leases,", "report_closed([],"),),
        (_LOSSES + "closing_a_client_reports_the_leases_that_were_not_released",),
    ),
    Mutant(
        "a lease stays lost after its renewals have resumed",
        "C2",
        (Edit("OwnedLease._resume", "self.lost.clear()", "pass"),),
        (_LOSSES + "closing_a_client_reports_the_leases_that_were_not_released",),
    ),
    Mutant(
        "a lease expires unnoticed after its event loop",
        "C2",
        (Edit("_LoopRenewer._ended", "losses.report_on_expiry(self.schedule)", "pass"),),
        (_LOSSES + "a_lease_whose_loop_has_ended_is_reported_when_it_expires",),
    ),
    Mutant(
        "callbacks run in the shared renewal thread",
        "C3",
        (Edit("LossReporter.report", "self.wake()", "self.do_round()"),),
        (_LOSSES + "a_callback_does_not_stop_the_renewals_of_another_client",),
    ),
    Mutant(
        "renewals queue behind data",
        "C3",
        (Edit("core.lanes", 'Lane("renewals")', 'Lane("other calls")'),),
        (_SHARING + "a_stuck_write_delays_no_renewal_and_a_large_one_no_other_call",),
    ),
    Mutant(
        "small requests queue behind large ones",
        "C3",
        (Edit("lanes.of_request", "size >= LARGE_BYTES", "False"),),
        (_SHARING + "a_stuck_write_delays_no_renewal_and_a_large_one_no_other_call",),
    ),
    Mutant(
        "one client's close ends the connections of all",
        "C3",
        (Edit("Pool.leave", "not self.clients and ", ""),),
        (_SHARING + "only_the_last_close_ends_the_connection",),
    ),
    Mutant(
        "clients with different passwords share a login",
        "C3",
        (Edit("Caller._shared_channels", "identity.fingerprint()", "identity.user"),),
        (_SHARING + "a_login_is_shared_only_with_the_same_password",),
    ),
    Mutant(
        "a nested call waits for its own thread",
        "C3",
        (Edit("lanes.inside", "depth + 1", "depth"),),
        (_INTERRUPTIONS + "a_client_can_be_used_and_closed_inside_a_call",),
    ),
    Mutant(
        "an interrupted connection stays in use",
        "C3",
        (Edit("Channels._on_connection", "except CallError:", "except BaseException:"),),
        (_INTERRUPTIONS + "an_interrupt_harms_no_client",),
    ),
    Mutant(
        "an interrupted asyncio connection stays in use",
        "C3",
        (Edit("_discards_if_interrupted", "except CallError:", "except BaseException:"),),
        (_INTERRUPTIONS + "an_interrupt_harms_no_asyncio_client",),
    ),
    Mutant(
        "a watch sleeps through ray.cancel",
        "C1",
        (Edit("Watch._take", "next_sleep(left)", "left"),),
        (_INTERRUPTIONS + "a_wait_notices_an_interrupt_that_wakes_no_thread",),
    ),
    Mutant(
        "a lease outlasts its lock",
        "C4",
        (Edit("HolderLease.end", "(yield from self._revoke())", "True"),),
        (_HOLDERS + "a_listed_lease_ends_with_its_holder_and_passes_to_no_other",),
    ),
    Mutant(
        "an acquire without an answer blocks the next one",
        "C4",
        (Edit("HolderLease._abandon", "unrevoked.add(lease.id)", "pass"),),
        (_HOLDERS + "an_unanswered_acquire_fails_in_time_and_does_not_block_the_next",),
    ),
    Mutant(
        "a newcomer overtakes the waiters for a permit",
        "C4",
        (Edit("_Applicant._enter", "[*nobody_waits, holds_none]", "[holds_none]"),),
        (_INTERLEAVED + "a_semaphore_is_bounded_fair_and_misses_no_wakeup",),
    ),
    Mutant(
        "a resent request takes a second permit",
        "C4",
        (Edit("_Applicant._enter", "[*nobody_waits, holds_none]", "nobody_waits"),),
        (_INTERLEAVED + "a_semaphore_is_bounded_fair_and_misses_no_wakeup",),
    ),
    Mutant(
        "a waiter takes a permit before its turn",
        "C4",
        (Edit("_Applicant._take", ", *is_next]", "]"),),
        (_INTERLEAVED + "a_semaphore_is_bounded_fair_and_misses_no_wakeup",),
    ),
    Mutant(
        "an item is added although the queue has seen it",
        "C4",
        (Edit("IfAbsent.__init__", "compare.add(key=key,", 'compare.add(key=key + b"-",'),),
        (_INTERLEAVED + "a_crawl_adds_each_page_once",),
    ),
    Mutant(
        "many entries are read at several revisions",
        "C4",
        (Edit("updates._listed", "(batch, revision)", "(batch, 0)"),),
        (_VALUES + "many_entries_are_written_together_and_read_at_one_revision",),
    ),
)
