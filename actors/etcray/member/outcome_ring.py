# etcray: pure
"""The outcomes of the entries that a member has applied since it opened, for `raft_commands()`.

They are kept while the log has their entries, up to a limit. The applier adds them under its state lock.
Readers take no lock, since users want to inspect a stuck member: a dictionary's lookup is atomic.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray.protocol.log_entries import AppliedEntry
from etcray.raft.ready import SoftState
from etcray_storage.log.columns import EntryRow
from etcray_storage.machine.machine import StateMachine
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.types import Index

OUTCOME_BYTES_MAX: Final = 16 * MIB
"""A command takes about 6 bytes, and its row in SQL ten times as many. So this covers more than a query
may fetch."""
_ENTRY_BYTES: Final = 200
"""The approximate object overhead of an entry."""


class OutcomeRing:
    def __init__(self, machine: StateMachine) -> None:
        self.revision = machine.revision
        """No outcome is still to come for the revisions up to this one."""
        self._entries: dict[int, AppliedEntry] = {}
        self._first = machine.applied_index + 1
        self._bytes = 0
        self._term, self._leader = 0, ""

    def add(self, machine: StateMachine, state: SoftState, log_base: Index) -> None:
        """Keep the outcomes of the entry that the machine has just applied."""
        if machine.applied_term != self._term:
            self._term, self._leader = machine.applied_term, ""
        if not self._leader and state.term == self._term:
            self._leader = next((one.name for one in machine.members if one.id == state.leader), "")
        self._entries[machine.applied_index] = AppliedEntry(self._term, self._leader, machine.outcomes)
        self._bytes += len(machine.outcomes) + _ENTRY_BYTES
        while self._entries and (self._bytes > OUTCOME_BYTES_MAX or self._first <= log_base):
            self._bytes -= len(self._entries.pop(self._first).outcomes) + _ENTRY_BYTES
            self._first += 1
        self.revision = machine.revision

    def of(self, rows: Sequence[EntryRow]) -> dict[int, AppliedEntry]:
        """The known outcomes by index. An entry that was replaced after it was read has none."""
        found = ((row[0], row[1], self._entries.get(row[0])) for row in rows)
        return {index: one for index, term, one in found if one is not None and one.term == term}
