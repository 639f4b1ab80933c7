# etcray: pure
"""The protocol of a barrier.

    arrivals           written once per arrival, so its version counts them; its value is `parties`
    joined/LEASE       one per participant, removed when it leaves
    live/LEASE         the same, on its lease: fewer of these than of `joined/` means that one has died
    outcome/released   written by the last arrival of a round, to wake the others; if the same transaction
                       counts that arrival, its value says so, and the others need not read again
    outcome/broken     the reason; no arrival is counted while it exists

A round is complete when the count reaches the next multiple of `parties`. Breaking the barrier freezes the
count, so all participants agree on whether their round was completed.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcray.client.compare import Condition, CreateRevision, Version
from etcray.client.core import calls, steps
from etcray.client.core.leases import OwnedLease
from etcray.client.core.requests import Delete, Nested, Put, Range, TxnParts
from etcray.client.core.steps import WAIT_SECONDS_MAX, Context, Steps, Wait, as_range, as_txn, when
from etcray.client.errors import PreconditionError
from etcray.client.objects.counters import count_in
from etcray.client.objects.errors import BarrierBrokenError
from etcray.client.results import KeyValue, RangeResult
from etcray.client.values import prefix_end
from etcray_storage.errors import Code

_COMPLETE = b"with arrival %d"
_DIED = "a participant died (its lease expired)"


@dataclass(frozen=True, slots=True)
class _View:
    arrivals: KeyValue | None
    broken: str
    joined: int
    has_dead: bool
    revision: int


class Participant:
    def __init__(self, context: Context, prefix: bytes, parties: int, lease: OwnedLease) -> None:
        self.lease = lease
        self._context = context
        self._prefix = prefix
        self._parties = parties
        self._arrivals = prefix + b"arrivals"
        self._broken = prefix + b"outcome/broken"
        self._released = prefix + b"outcome/released"
        self._joined = prefix + b"joined/%x" % lease.id
        self._live = prefix + b"live/%x" % lease.id

    def join(self) -> Steps[None]:
        keys = [Put(self._joined, b""), Put(self._live, b"", lease=self.lease)]
        yield from steps.once(self._context, self._prefix, [], keys)

    def leave(self, failure: str | None) -> Steps[None]:
        """Leave the barrier. If `failure` is given, break the barrier first."""
        self.lease.check_process()
        self.lease.is_abandoned = True
        if failure is not None:
            yield from self._break(failure)
        yield from steps.commit(self._context, TxnParts().then(Delete(self._joined), Delete(self._live)))
        yield from steps.revoke(self._context, self.lease)

    def wait(self, timeout: float | None, join_timeout: float | None) -> Steps[int]:
        """The order of arrival in this round, from 0. Raises BarrierBrokenError."""
        context = self._context
        deadline, all_joined_by = context.deadline(timeout), context.deadline(join_timeout)
        arrived, view, has_released = yield from self._arrive()
        index = (arrived.version - 1) % self._parties
        target = arrived.version - index - 1 + self._parties
        if arrived.version == target:
            if not has_released:
                released = Put(self._released, b"%d" % (target // self._parties))
                yield from steps.commit(context, TxnParts().then(released))
            return index
        is_incomplete = Version(self._arrivals) < target
        while True:
            now = view.arrivals
            if now is not None and now.create_revision == arrived.create_revision and now.version >= target:
                return index
            self._check(view)
            until = min(deadline, all_joined_by) if view.joined < self._parties else deadline
            if view.has_dead:
                yield from self._break(_DIED, is_incomplete)
            elif context.clock() >= deadline:
                yield from self._break(f"a participant timed out after {timeout} s", is_incomplete)
            elif context.clock() >= until:
                reason = f"only {view.joined} of {self._parties} participants joined within {join_timeout} s"
                yield from self._break(reason, is_incomplete)
            else:
                events = yield Wait(
                    self._prefix + b"live/",
                    prefix_end(self._prefix + b"outcome/"),
                    view.revision,
                    min(until - context.clock(), WAIT_SECONDS_MAX),
                    lambda event: event.is_delete or event.key.startswith(self._prefix + b"outcome/"),
                )
                # A reset would have come first, as the deletion of this participant's key.
                if events and (events[0].key, events[0].value) == (self._released, _COMPLETE % target):
                    return index
            view = yield from self._read_state()

    def _arrive(self) -> Steps[tuple[KeyValue, _View, bool]]:
        """Count this participant's arrival. Returns the key `arrivals` as of that write, the state since, and
        whether the write is known to have woken the others."""
        while True:
            view = yield from self._read_state()
            self._check(view)
            if view.has_dead:
                yield from self._break(_DIED)
                continue
            target = ((view.arrivals.version if view.arrivals else 0) // self._parties + 1) * self._parties
            if_last = when(Version(self._arrivals) == target - 1).then(
                Put(self._released, _COMPLETE % target)
            )
            applied = yield from steps.once(
                self._context,
                self._prefix,
                [CreateRevision(self._broken) == 0, CreateRevision(self._live) > 0],
                [Nested(if_last), Put(self._arrivals, b"%d" % self._parties), *self._state()],
            )
            if applied.succeeded and applied.responses is not None:
                found = [as_range(response) for response in applied.responses[2:-1]]
                return (
                    found[0].kvs[0],
                    self._view(found, applied.revision),
                    as_txn(applied.responses[0]).succeeded,
                )
            if applied.succeeded:
                then, *found = yield from steps.read(
                    self._context, Range(self._arrivals, revision=applied.revision), *self._state()
                )
                return then.kvs[0], self._view(found, then.revision), False

    def _state(self) -> list[Range]:
        return [
            Range(self._arrivals),
            Range(self._broken),
            Range(self._joined),
            Range(self._prefix + b"joined/", prefix=True, count_only=True),
            Range(self._prefix + b"live/", prefix=True, count_only=True),
        ]

    def _read_state(self) -> Steps[_View]:
        found = yield from steps.read(self._context, *self._state())
        return self._view(found, found[0].revision)

    @staticmethod
    def _view(found: list[RangeResult], revision: int) -> _View:
        arrivals, broken, own, joined, live = found
        reason = "it was reset" if not own.kvs else broken.kvs[0].text if broken.kvs else ""
        return _View(calls.first(arrivals), reason, joined.count, joined.count > live.count, revision)

    def _check(self, view: _View) -> None:
        name = self._prefix.decode()
        if view.broken:
            raise BarrierBrokenError(Code.ABORTED, f"{name} is broken: {view.broken}")
        if view.arrivals is not None and count_in(view.arrivals) != self._parties:
            raise PreconditionError(
                Code.FAILED_PRECONDITION,
                f"{name} has been used with parties={count_in(view.arrivals)}, not {self._parties}: "
                "use that number or another name, or reset() it",
            )

    def _break(self, reason: str, *conditions: Condition) -> Steps[None]:
        breaking = when(CreateRevision(self._broken) == 0, CreateRevision(self._joined) > 0, *conditions)
        yield from steps.commit(self._context, breaking.then(Put(self._broken, reason)))
