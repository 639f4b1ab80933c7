# etcray: pure
"""The replicated state of leases.

The leader decides that a lease has expired (`etcray.member.leases.lessor`), and
proposes a `LeaseExpiry`. Only a lease's existence, its granted TTL and its last `LeaseCheckpoint` are
replicated.

A lease's keys are not kept here: each pair carries its lease, and the key index finds the pairs by it. So a
lease and its keys cannot disagree, even after a restart.

Clients may choose lease IDs, which allows a race: 1. The leader proposes the expiry of lease 7. 2. Before
that, one client's revoke of 7 and another's grant of 7 enter the log. 3. The expiry would end the new lease.
So a lease stores the index of its grant, and the leader's command states the index up to which it knew the
leases: a lease granted later is skipped.

A key may have a deadline in place of a lease (`protocol.deadlines`). Nothing else is stored for it. The
leader proposes EXPIRE_KEYS when one has passed, and the replicated clock decides which keys that deletes.

While the wall clocks differ from that clock (CLOCK_LEAD), nobody knows yet whether it will jump to them. No
deadline is right in both cases, but a lease is, because it counts seconds. So a TTL then becomes a
*stand-in*: a real lease, whose ID is the later of the two deadlines. Readers know such leases from stores
without deadlines.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final

import msgspec

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.machine.clock import Clock
from etcray_storage.machine.version import Version
from etcray_storage.mvcc.memory.store import Store
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.proto.rpc_pb2 import LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest
from etcray_storage.protocol import deadlines, versions, wire
from etcray_storage.protocol.commands import LeaseCheckpoint, LeaseExpiry
from etcray_storage.protocol.limits import LEASE_TTL_SECONDS_MAX
from etcray_storage.protocol.types import Index

LEASE_TTL_SECONDS_MIN: Final = 2
"""Shorter TTLs are raised to this. etcd's minimum is one and a half election timeouts, rounded up."""

EXPIRED_KEYS_MAX: Final = 1_000
"""The most keys that one EXPIRE_KEYS deletes. A change needs a new cluster version."""

STAND_IN_MS: Final = 128
"""The puts of so long share a stand-in, if their TTLs are equal. A change needs a new cluster version."""

PART = "lease"

NO_LEASE: Final = 0

_ID = Struct(">q")
_VALUE = Struct(">qqQ")


class Lease(msgspec.Struct, gc=False):
    """One lease, as all members know it."""

    ttl_seconds: int
    """The TTL with which the lease was granted."""
    remaining_ms: int
    """The remaining time at the last checkpoint, or the whole TTL. The next leader gives the lease this long,
    counted from the start of its leadership."""
    granted_index: Index
    """The index of its grant, which distinguishes it from an earlier lease with the same ID."""

    def packed(self) -> bytes:
        """Encode the lease for storage."""
        return _VALUE.pack(self.ttl_seconds, self.remaining_ms, self.granted_index)


class Leases:
    """Every lease. Not thread-safe; changed only by `StateMachine`."""

    def __init__(self, store: Store, clock: Clock, version: Version) -> None:
        self._store = store
        self._clock = clock
        self._version = version
        self.index = Index(0)
        """The index of the last entry with a CLOCK_LEAD."""
        self.key_expiries = 0
        """How often this instance has applied EXPIRE_KEYS."""
        self._leases: dict[int, Lease] = {}
        self._dirty: set[int] = set()
        self._changed: list[int] = []
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash. `StateMachine` empties it before each entry."""

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def __len__(self) -> int:
        return len(self._leases)

    def get(self, lease: int) -> Lease | None:
        return self._leases.get(lease)

    def items(self) -> Iterator[tuple[int, Lease]]:
        """Every lease with its id, in an order that may differ between members."""
        return iter(self._leases.items())

    def key_count(self, lease: int) -> int:
        """How many keys would be deleted if the lease ended now."""
        return self._store.index.attached_count(lease)

    def take_changed(self) -> list[int]:
        """The leases granted or revoked since the last call, once for each event. Call after each entry."""
        changed, self._changed = self._changed, []
        return changed

    def is_deadline(self, lease: int) -> bool:
        """Whether this number in a put is a deadline or a TTL, and no lease."""
        if lease >= 0 or lease in self._leases or self._version.value < versions.DEADLINES:
            return False
        return deadlines.is_deadline(lease) or deadlines.is_ttl(lease)

    def is_shared(self, lease: int) -> bool:
        """Whether the keys of any users may have this lease: it is a deadline, a TTL or a stand-in."""
        if self._version.value >= versions.CLOCK_LEADS and deadlines.is_deadline(lease):
            return True
        return self.is_deadline(lease)

    def to_store(self, lease: int) -> int:
        """The lease field of the pair that a put with this lease makes. Raises LEASE_NOT_FOUND."""
        if lease == NO_LEASE or lease in self._leases:
            return lease
        if not self.is_deadline(lease):
            raise error_by_number(errors.LEASE_NOT_FOUND.number)
        if deadlines.is_ttl(lease):
            return self._after(deadlines.ttl_ms_of(lease))
        return lease

    def _after(self, ttl_ms: int) -> int:
        """The lease field for a TTL that begins now."""
        if self._clock.lead_ms and (stand_in := self._stand_in(ttl_ms)):
            return stand_in
        time_ms = self._clock.time_ms + ttl_ms
        if self._version.value >= versions.CLOCK_LEADS:
            while deadlines.at(time_ms) in self._leases and time_ms < deadlines.TIME_MS_MAX:
                time_ms += 1  # that lease may end much earlier
        return deadlines.at(time_ms)

    def _stand_in(self, ttl_ms: int) -> int:
        """Grant a stand-in, or restart one with the same TTL. NO_LEASE if the TTL is too long for one."""
        ttl_seconds = max(1, -(-ttl_ms // 1000))
        if ttl_seconds > LEASE_TTL_SECONDS_MAX:
            return NO_LEASE
        end_ms = self._clock.time_ms + max(self._clock.lead_ms, 0) + ttl_ms
        for time_ms in range(end_ms + -end_ms % STAND_IN_MS, deadlines.TIME_MS_MAX):
            lease = deadlines.at(time_ms)
            known = self._leases.get(lease)
            if self.key_count(lease) if known is None else known.ttl_seconds != ttl_seconds:
                continue
            if known is None or known.granted_index != self.index:
                self._leases[lease] = Lease(ttl_seconds, ttl_seconds * 1000, self.index)
                self._note(lease)
            return lease
        return NO_LEASE

    def overdue_keys(self, time_ms: int, count: int) -> list[bytes]:
        """The first keys whose deadlines have passed at this time, longest overdue first."""
        keys: list[bytes] = []
        for deadline in self._store.index.deadlines_until(time_ms):
            if deadline not in self._leases:
                keys += self._store.index.first_attached(deadline, count - len(keys))
                if len(keys) == count:
                    break
        return keys

    # --- commands -----------------------------------------------------------------------------
    def grant(self, request: LeaseGrantRequest, index: Index) -> bytes:
        """The body of the LeaseGrantResponse. A TTL below the minimum is raised to it.

        Raises LEASE_NOT_FOUND for id 0 (a gateway has put a random one in its place before), then
        LEASE_TTL_TOO_LARGE, LEASE_EXIST.
        """
        if request.ID == NO_LEASE:
            raise error_by_number(errors.LEASE_NOT_FOUND.number)
        if request.TTL > LEASE_TTL_SECONDS_MAX:
            raise error_by_number(errors.LEASE_TTL_TOO_LARGE.number)
        if request.ID in self._leases:
            raise error_by_number(errors.LEASE_EXIST.number)
        ttl_seconds = max(request.TTL, LEASE_TTL_SECONDS_MIN)
        self._leases[request.ID] = Lease(ttl_seconds, ttl_seconds * 1000, index)
        self._note(request.ID)
        return wire.varint_field(2, request.ID) + wire.varint_field(3, ttl_seconds)

    def hold(self, lease: int, index: Index) -> None:
        """Make a lease of the source exist here, with a TTL that never runs out."""
        known = self._leases.get(lease)
        if known is None or known.ttl_seconds != LEASE_TTL_SECONDS_MAX:
            self._leases[lease] = Lease(LEASE_TTL_SECONDS_MAX, LEASE_TTL_SECONDS_MAX * 1000, index)
            self._note(lease)

    def revoke(self, lease: int, time_ms: int) -> None:
        """End a lease, and delete its keys, in their order and in one revision. Raises
        LEASE_NOT_FOUND."""
        if lease not in self._leases:
            raise error_by_number(errors.LEASE_NOT_FOUND.number)
        store = self._store
        store.begin(time_ms)
        for key in store.index.attached(lease):
            store.delete(key, b"")
        store.end()
        del self._leases[lease]
        self._note(lease)

    def expire(self, command: LeaseExpiry, time_ms: int) -> None:
        """Revoke leases, each in a revision of its own."""
        self._store.is_expiring = True
        for lease in command.leases:
            if self._is_meant(lease, command.seen_index):
                self.revoke(lease, time_ms)
        self._store.is_expiring = False

    def expire_keys(self) -> None:
        """Delete overdue keys, in one revision."""
        self.key_expiries += 1
        store = self._store
        store.is_expiring = True
        store.begin(self._clock.time_ms)
        for key in sorted(self.overdue_keys(self._clock.time_ms, EXPIRED_KEYS_MAX)):
            store.delete(key, b"")
        store.end()
        store.is_expiring = False

    def checkpoint(self, command: LeaseCheckpoint) -> None:
        """Record the leases' remaining times, capped at their TTLs."""
        for lease, remaining_ms in zip(command.leases, command.remaining_ms, strict=False):
            if self._is_meant(lease, command.seen_index):
                known = self._leases[lease]
                known.remaining_ms = min(max(remaining_ms, 0), known.ttl_seconds * 1000)
                self._dirty.add(lease)
                self.effects.append(_ID.pack(lease) + known.packed())

    def _is_meant(self, lease: int, seen_index: int) -> bool:
        known = self._leases.get(lease)
        return known is not None and known.granted_index <= seen_index

    def _note(self, lease: int) -> None:
        self._dirty.add(lease)
        self._changed.append(lease)
        known = self._leases.get(lease)
        self.effects.append(_ID.pack(lease) + (b"" if known is None else known.packed()))

    # --- reads --------------------------------------------------------------------------------
    def time_to_live(self, request: LeaseTimeToLiveRequest) -> bytes:
        """The body of the LeaseTimeToLiveResponse. A missing lease is not an error, and has TTL -1. The TTL
        is that of the last checkpoint, since only the leader knows the actual remaining time."""
        known = self._leases.get(request.ID)
        if known is None:
            return wire.varint_field(2, request.ID) + wire.varint_field(3, -1)
        return (
            wire.varint_field(2, request.ID)
            + wire.varint_field(3, known.remaining_ms // 1000)
            + wire.varint_field(4, known.ttl_seconds)
            + wire.repeated_bytes_field(5, self._store.index.attached(request.ID) if request.keys else [])
        )

    def list_all(self, _request: LeaseLeasesRequest) -> bytes:
        """The body of the LeaseLeasesResponse, ordered by id. etcd orders by expiry time as the answering
        member sees it, but only a leader knows that time."""
        return wire.repeated_bytes_field(2, [wire.varint_field(1, lease) for lease in sorted(self._leases)])

    # --- the tables ---------------------------------------------------------------------------
    def take_items(self) -> list[StateItem]:
        """What changed since the last call, sorted for determinism."""
        items = []
        for lease in sorted(self._dirty):
            known = self._leases.get(lease)
            items.append(StateItem(PART, _ID.pack(lease), None if known is None else known.packed()))
        self._dirty.clear()
        return items

    def restore(self, items: list[StateItem]) -> None:
        """Load all leases from the tables; the keys must be there already."""
        assert not self._leases, f"restore into {len(self._leases)} leases"
        for item in items:
            if item.value is not None:
                ttl_seconds, remaining_ms, index = _VALUE.unpack(item.value)
                (lease,) = _ID.unpack(item.key)
                self._leases[lease] = Lease(ttl_seconds, remaining_ms, index)
        others = (lease for lease in self._store.index.leases() if lease not in self._leases)
        unknown = [lease for lease in others if not deadlines.is_deadline(lease)]
        assert not unknown, f"{len(unknown)} leases have keys and do not exist, such as {unknown[0]}"
