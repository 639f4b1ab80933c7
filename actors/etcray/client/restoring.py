"""Decides which writes return a prefix to a past state. `aio.restore` runs the queries and the transactions.

The history supplies both states, the past and the present. Each write compares the key's revision with that
of the present state, so it cannot overwrite a change that the plan has not seen.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from etcray.client.core.steps import VALUE_BYTES_MAX
from etcray.client.errors import EtcrayError, PreconditionError
from etcray.client.values import FROM_KEY_END, prefix_end
from etcray.support.older_pickles import loads_older_pickles
from etcray_storage.errors import Code
from etcray_storage.lineage import IMPORT_MARKER
from etcray_storage.protocol import deadlines
from etcray_storage.protocol.limits import MIB
from etcray_storage.protocol.own_keys import OWN_PREFIX, is_receipt

_T = TypeVar("_T")

PLAN_KEYS_MAX: Final = 1_000_000
PLAN_BYTES_MAX: Final = 1024 * MIB
"""These limit the keys that differ, and their past values, because a plan holds them in memory."""
PAGE_BYTES_MAX: Final = 32 * MIB
"""The keys and values of one query's result."""

NOW_MS: Final = "epoch_ms(now())"
"""The server's clock decides which past entries have expired, so a client's wrong clock deletes none."""

GAP: Final = (
    "SELECT first_revision, last_revision FROM gaps WHERE $at BETWEEN first_revision AND last_revision"
)
VALUES: Final = """SELECT key, old_value FROM changes({past}, {present})
    WHERE key BETWEEN $1 AND $2 AND (old_value IS DISTINCT FROM new_value OR key IN (
        SELECT key FROM kv_at({past}) past JOIN kv_at({present}) present USING (key)
        WHERE key BETWEEN $1 AND $2 AND past.lease <> present.lease))"""

_STATE: Final = """(SELECT key, mod_revision, lease, octet_length(value) AS size, sha256(value) AS digest
    FROM {table} WHERE {keys})"""
_DIFFERENCES: Final = f"""SELECT key, coalesce(past.mod_revision, 0), coalesce(present.mod_revision, 0),
        past.size, present.size, coalesce(past.lease, 0), coalesce(present.lease, 0), {NOW_MS}
    FROM {{past}} past FULL JOIN {{present}} present USING (key)
    WHERE past.mod_revision IS DISTINCT FROM present.mod_revision
        AND NOT coalesce(past.digest = present.digest AND past.lease = present.lease, false)
    ORDER BY key"""


class RestoreConflictError(EtcrayError):
    """Keys have changed since a restore was planned, and were not overwritten. Make a new plan."""

    def __init__(self, code: Code, message: str, keys: tuple[bytes, ...] = ()) -> None:
        super().__init__(code, message)
        self.keys = keys
        """The keys that have changed."""


class RestoreIncompleteError(EtcrayError):
    """A restore has made all its writes, but keys that it leaves alone still differ from the past state.
    `apply(partial=True)` accepts that."""

    def __init__(self, code: Code, message: str, keys: tuple[bytes, ...] = ()) -> None:
        super().__init__(code, message)
        self.keys = keys
        """The keys that still differ."""


@loads_older_pickles()
@dataclass(frozen=True, slots=True)
class RestoreWrite:
    """A put or a delete that a restore makes."""

    key: bytes
    value: bytes | None
    """The past value; None if the key is deleted."""
    mod_revision: int
    """The revision that the key must still have; 0 if it must not exist."""
    lease: int = 0
    """The deadline of an entry with a TTL, as in `KeyValue.lease`; 0 for none."""


class Difference(NamedTuple):
    """A key that differs between the two states. A revision is 0 where the key does not exist, and a size is
    None where the history has no value."""

    key: bytes
    past_revision: int
    present_revision: int
    past_size: int | None
    present_size: int | None
    past_lease: int
    present_lease: int
    now_ms: int

    @property
    def has_expired(self) -> bool:
        """Whether the past entry's deadline has passed, so that the restored state lacks it."""
        return deadlines.has_passed(self.past_lease, self.now_ms)

    @property
    def is_wanted(self) -> bool:
        """Whether the restored state has the key."""
        return bool(self.past_revision) and not self.has_expired

    @property
    def matters(self) -> bool:
        """The history of a cluster that still runs 0.3 shows receipts."""
        return (self.is_wanted or bool(self.present_revision)) and not is_receipt(self.key)

    @property
    def has_lease(self) -> bool:
        """Whether a lease prevents the write. A past timer does, because its end is unknown."""
        past, present = (
            lease != 0 and not deadlines.is_deadline(lease) for lease in (self.past_lease, self.present_lease)
        )
        return past or (present and not _is_timer(self.key, self.present_lease))

    @property
    def is_own(self) -> bool:
        return self.key.startswith(OWN_PREFIX) or self.key == IMPORT_MARKER

    @property
    def is_written(self) -> bool:
        return self.matters and not (self.has_lease or self.is_own)


def _is_timer(key: bytes, lease: int) -> bool:
    """Whether this is a lease that a client without deadlines granted for the TTL of this one entry."""
    return lease >> 32 == zlib.crc32(key) >> 1 | 1


def about_keys(condition: str) -> str:
    """The beginning of a statement whose `gaps` and `revision_at` are those of the keys that meet this
    condition. Retention by prefix may have dropped more of the others."""
    return f"WITH asked AS (FROM kv WHERE {condition}) "


def keys_under(prefix: bytes) -> tuple[str, dict[str, bytes]]:
    """A condition and its parameters."""
    if (end := prefix_end(prefix)) == FROM_KEY_END:
        return "key >= $start", {"start": prefix}
    return "key >= $start AND key < $end", {"start": prefix, "end": end}


def differences_query(prefix: bytes, revision: int) -> tuple[str, dict[str, bytes]]:
    """The statement whose rows are the `Difference`s, and its parameters."""
    keys, parameters = keys_under(prefix)
    past, present = (_STATE.format(table=table, keys=keys) for table in (f"kv_at({revision})", "kv"))
    return _DIFFERENCES.format(past=past, present=present), parameters


def refusal(reason: str) -> PreconditionError:
    return PreconditionError(Code.FAILED_PRECONDITION, f"nothing was written, because {reason}")


def value_ranges(differences: Sequence[Difference]) -> list[tuple[bytes, bytes]]:
    """The first and the last key of each query for the past values. Raises PreconditionError."""
    if sum(one.past_size or 0 for one in differences) > PLAN_BYTES_MAX:
        raise refusal(f"the past values exceed {PLAN_BYTES_MAX // MIB} MiB: restore narrower prefixes")
    pages = _divided(differences, lambda one: len(one.key) + (one.past_size or 0), PAGE_BYTES_MAX)
    wanted = ([one.key for one in page if one.is_written and one.is_wanted] for page in pages)
    return [(keys[0], keys[-1]) for keys in wanted if keys]


def writes_for(differences: Sequence[Difference], values: dict[bytes, bytes | None]) -> list[RestoreWrite]:
    """Raises PreconditionError if the history lacks a value."""
    written = [one for one in differences if one.is_written]
    if lost := [one.key for one in written if one.is_wanted and values.get(one.key) is None]:
        raise refusal(f"the past value of {_named(lost)} was erased or redacted")
    if lost := [one.key for one in written if one.present_revision and one.present_size is None]:
        raise refusal(f"the current value of {_named(lost)} is redacted, so the restore could not be undone")
    return [
        RestoreWrite(one.key, values[one.key], one.present_revision, one.past_lease)
        if one.is_wanted
        else RestoreWrite(one.key, None, one.present_revision)
        for one in written
    ]


def transactions_of(writes: Iterable[RestoreWrite], batch_keys: int) -> list[list[RestoreWrite]]:
    """A key counts twice, because the comparison names it too."""
    return list(
        _divided(writes, lambda one: 2 * len(one.key) + len(one.value or b""), VALUE_BYTES_MAX, batch_keys)
    )


def conflict(keys: Sequence[bytes], *, is_atomic: bool) -> RestoreConflictError:
    outcome = "nothing was written" if is_atomic else "only the other keys were restored"
    return RestoreConflictError(
        Code.ABORTED, f"{_named(keys)} changed after the restore was planned: {outcome}", tuple(keys)
    )


def incomplete(keys: Sequence[bytes]) -> RestoreIncompleteError:
    message = (
        f"the restore is incomplete: it left {_named(keys)} different, because it never writes keys with a "
        "lease or etcray's own objects"
    )
    return RestoreIncompleteError(Code.FAILED_PRECONDITION, message, tuple(keys))


def _named(keys: Sequence[bytes]) -> str:
    first = keys[0].decode(errors="backslashreplace")
    return first if len(keys) == 1 else f"{first} and {len(keys) - 1:,} more"


def _divided(
    items: Iterable[_T], size_of: Callable[[_T], int], bytes_max: int, items_max: int = PLAN_KEYS_MAX
) -> Iterator[list[_T]]:
    """An oversized item gets a list of its own."""
    some: list[_T] = []
    total = 0
    for item in items:
        if some and (len(some) == items_max or total + size_of(item) > bytes_max):
            yield some
            some, total = [], 0
        some.append(item)
        total += size_of(item)
    if some:
        yield some
