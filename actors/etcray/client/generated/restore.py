# Made from aio/restore.py by .build/blocking_client.py: edit that, and run this.
"""The blocking client's restore of a prefix from the history."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, Protocol, TypeVar

from etcray.client import restoring
from etcray.client.compare import ModRevision
from etcray.client.core import calls
from etcray.client.core.requests import Delete, Put, Range
from etcray.client.core.steps import as_range, positive, when
from etcray.client.errors import SqlError
from etcray.client.restoring import PLAN_KEYS_MAX, Difference, RestoreWrite, refusal
from etcray.client.sql import Parameters, SqlResult
from etcray.client.values import Data, to_bytes
from etcray_storage.protocol.own_keys import OWN_PREFIX

_T = TypeVar("_T")

When = int | datetime | timedelta

ATTEMPTS_MAX: Final = 256
"""A transaction is sent at most this often, each time without the keys that others have changed."""


class Store(Protocol):
    """The client methods that a restore uses."""

    def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        *,
        timeout: float | None = None,
        rows_max: int | None = None,
        show_secrets: bool = False,
    ) -> SqlResult: ...

    def _call(self, call: calls.PreparedCall[_T], /) -> _T: ...


class RestorePlan:
    """The writes that return a prefix to a past state. Nothing is written before `apply`."""

    revision: int
    """The revision whose state is restored."""
    undo_revision: int
    """The newest revision when the plan was made. Restore it to undo this restore."""
    writes: tuple[RestoreWrite, ...]
    """The puts and deletes, in the order of their keys."""
    leased_keys: tuple[bytes, ...]
    """The keys that differ, but are left alone because they had or have a lease."""
    own_keys: tuple[bytes, ...]
    """The keys that differ, but are left alone because they belong to etcray's own objects."""
    expired_keys: tuple[bytes, ...]
    """The entries whose TTL has ended since. The restored state lacks them."""
    restored: int
    """The number of writes that are known to be done."""

    def __init__(
        self,
        client: Store,
        revisions: tuple[int, int],
        differences: Sequence[Difference],
        writes: Sequence[RestoreWrite],
        batch_keys: int,
    ) -> None:
        self.revision, self.undo_revision = revisions
        self.writes = tuple(writes)
        left = [one for one in differences if one.matters and not one.is_written]
        self.leased_keys = tuple(one.key for one in left if not one.is_own)
        self.own_keys = tuple(one.key for one in left if one.is_own)
        self.expired_keys = tuple(
            one.key for one in differences if one.has_expired and not (one.is_own or one.has_lease)
        )
        self.restored = 0
        self._client = client
        self._batches = restoring.transactions_of(writes, batch_keys)
        self._batches_done = 0
        self._conflicts: list[bytes] = []
        self._newest = self.undo_revision

    @property
    def is_atomic(self) -> bool:
        """Whether all writes fit in one transaction."""
        return len(self._batches) <= 1

    def apply(self, *, partial: bool = False) -> int:
        """Make the writes, and return the store's revision after the last one.

        Raises RestoreConflictError if keys have changed since the plan was made. An atomic plan has then
        written nothing, and any other has written all other keys. After another error or an interrupt, call
        this again to finish.

        Raises RestoreIncompleteError after the writes if there are `leased_keys` or `own_keys`, unless
        `partial` accepts that those stay different."""
        for batch in self._batches[self._batches_done :]:
            changed = self._write(batch)
            if changed and self.is_atomic:
                raise restoring.conflict(changed, is_atomic=True)
            self._batches_done += 1
            self._conflicts += changed
            self.restored += len(batch) - len(changed)
        if self._conflicts:
            raise restoring.conflict(self._conflicts, is_atomic=False)
        if not partial and (left := self.leased_keys + self.own_keys):
            raise restoring.incomplete(left)
        return self._newest

    def _write(self, batch: list[RestoreWrite]) -> list[bytes]:
        """Returns the keys that others have changed. A key that already has its past state does not count,
        because an earlier attempt may have lost its answer."""
        changed: list[bytes] = []
        for _ in range(ATTEMPTS_MAX):
            txn = when(*(ModRevision(one.key) == one.mod_revision for one in batch))
            txn.then(*map(_operation, batch))
            answer = self._client._call(calls.txn(txn.request()))
            self._newest = answer.revision
            if answer.succeeded:
                return changed
            reads = when().then(*(Range(one.key) for one in batch))
            found = self._client._call(calls.txn(reads.request()))
            unchanged = []
            for write, response in zip(batch, found.responses, strict=True):
                pair = calls.first(as_range(response))
                if (pair.mod_revision if pair else 0) == write.mod_revision:
                    unchanged.append(write)
                elif ((pair.value, pair.lease) if pair else (None, 0)) != (write.value, write.lease):
                    changed.append(write.key)
            batch = unchanged
            if not batch or (changed and self.is_atomic):
                return changed
        return changed + [one.key for one in batch]


def _operation(write: RestoreWrite) -> Put | Delete:
    return Delete(write.key) if write.value is None else Put(write.key, write.value, lease=write.lease)


def plan_restore(
    client: Store, prefix: Data, at: When, batch_keys: int, timeout: float | None
) -> RestorePlan:
    start = to_bytes(prefix)
    positive("batch_keys", batch_keys)
    if start.startswith(OWN_PREFIX):
        raise refusal("the keys under /etcray/ belong to etcray's own objects, which are never restored")
    # This fails for a user who may read only some of the keys. SQL would hide the others in silence.
    client._call(calls.range(start, None, {"prefix": True, "count_only": True}))
    revision = known_revision(client, restoring.keys_under(start), at, timeout)
    query, parameters = restoring.differences_query(start, revision)
    found = client.sql(query, parameters, timeout=timeout, rows_max=PLAN_KEYS_MAX, show_secrets=True)
    differences = [Difference(*row) for row in found.fetchall()]
    values: dict[bytes, bytes | None] = {}
    query = restoring.VALUES.format(past=revision, present=found.revision)
    for bounds in restoring.value_ranges(differences):
        page = client.sql(query, bounds, timeout=timeout, rows_max=PLAN_KEYS_MAX, show_secrets=True)
        values.update(page.fetchall())
    writes = restoring.writes_for(differences, values)
    return RestorePlan(client, (revision, found.revision), differences, writes, batch_keys)


def known_revision(client: Store, keys: tuple[str, dict[str, bytes]], at: When, timeout: float | None) -> int:
    """The revision that `at` names. Raises PreconditionError unless the history knows the state of the
    `keys` there. They are a condition with its parameters."""
    about, parameters = restoring.about_keys(keys[0]), keys[1]
    if isinstance(at, timedelta):
        at = datetime.now(UTC) - at
    if isinstance(at, datetime):
        revision = _revision_at(client, about, {**parameters, "at": at}, timeout)
    elif type(at) is int and at >= 1:
        revision = at
    else:
        raise ValueError(f"at must be a revision, a datetime or a timedelta, not {at!r}")
    gaps = client.sql(about + restoring.GAP, {**parameters, "at": revision}, timeout=timeout)
    if revision > gaps.revision:
        raise refusal(f"revision {revision} is in the future: the newest is {gaps.revision}")
    for first, last in gaps.fetchall():
        if isinstance(at, datetime):  # the time is after the gap, but this user sees no later change
            return int(last) + 1
        raise refusal(f"revisions {first} to {last} are missing from the history: use {last + 1} or later")
    return revision


def _revision_at(client: Store, about: str, parameters: Parameters, timeout: float | None) -> int:
    try:
        found = client.sql(about + "SELECT revision_at($at)", parameters, timeout=timeout)
    except SqlError as error:
        if error.reason == "retention":
            raise refusal(error.message) from error
        raise
    if found.warning:
        raise refusal(f"{found.warning}. Give a revision instead")
    return int(found.fetchall()[0][0])
