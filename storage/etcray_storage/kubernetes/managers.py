# etcray: pure
"""The field manager that made a change, where the object proves it.

Kubernetes does not record who made a change, only who owns each field (`metadata.managedFields`).

1. The manager of a new object is the only one that its entries name.
2. The manager of a change is the one whose entry is new, has another time, or has other fields without
   having become shorter. Entries that only lost fields are those of earlier owners.
3. Times are in whole seconds, and entries of the subresource `scale` have none, so a manager that writes the
   same fields again may leave all entries as they were. It then owns a changed field, and its entry has the
   newest time or none. Items of lists do not count, because lists such as `finalizers` are shared.

The API server begins a deletion without a manager, so the third rule does not apply to that. In all other
cases the manager is unknown. `query.views.kubernetes_view` has the same rules in SQL, for exports.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

CONTROLLER_MANAGERS: Final = frozenset({"kube-controller-manager", "k3s"})
"""The names under which Kubernetes' own controllers write."""
DELETION_FIELDS: Final = ("deletionTimestamp", "deletionGracePeriodSeconds")


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An item of `managedFields`, with the size and the checksum of its fields in place of them."""

    manager: str
    operation: str
    subresource: str
    time: str
    size: int
    checksum: int


def recorded_manager(before: Sequence[Entry], after: Sequence[Entry]) -> str | None:
    """Find the manager by rules 1 and 2 of the module's docstring. For a new object, `before` is empty."""
    return _only(
        new.manager for new in after if new not in before and not any(_has_lost(old, new) for old in before)
    )


def possible_repeaters(before: Sequence[Entry], after: Sequence[Entry]) -> list[int]:
    """Return the indexes of the entries that rule 3 may select. Choosing among them needs the objects'
    content."""
    if before != after:
        return []
    newest = max((one.time for one in after), default="")
    return [place for place, one in enumerate(after) if one.time in ("", newest)]


def repeating_manager(old_json: bytes, new_json: bytes, places: Iterable[int]) -> str | None:
    """Find the manager by rule 3, among the entries with these indexes."""
    try:
        old, new = msgspec.json.decode(old_json), msgspec.json.decode(new_json)
        if any(old["metadata"].get(name) != new["metadata"].get(name) for name in DELETION_FIELDS):
            return None
        entries = [new["metadata"]["managedFields"][place] for place in places]
        return _only(one.get("manager") for one in entries if _owns_a_change(one.get("fieldsV1"), old, new))
    except (ValueError, LookupError, RecursionError, msgspec.DecodeError):  # any client can write any bytes
        return None


def _has_lost(old: Entry, new: Entry) -> bool:
    return (
        new.size < old.size
        and new.time == old.time
        and (new.manager, new.operation, new.subresource) == (old.manager, old.operation, old.subresource)
    )


def _owns_a_change(fields: Any, old: Any, new: Any) -> bool:
    if old == new or not isinstance(fields, dict) or (isinstance(old, list) and isinstance(new, list)):
        return False
    if isinstance(old, dict) and isinstance(new, dict):
        return any(_owns_a_change(fields.get(f"f:{one}"), old.get(one), new.get(one)) for one in old | new)
    return True


def _only(managers: Iterable[str | None]) -> str | None:
    found = set(filter(None, managers))
    return found.pop() if len(found) == 1 else None
