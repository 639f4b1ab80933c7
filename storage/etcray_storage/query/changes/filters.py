"""The filters on namespaces, kinds and managers, and the names that the history has for them."""

from __future__ import annotations

import time
from collections.abc import Iterator
from difflib import get_close_matches
from functools import partial
from typing import Final

import pyarrow as pa
import pyarrow.compute as compute

from etcray_storage.kubernetes.digest import Identity, decode_identity
from etcray_storage.kubernetes.kinds import Kind, built_in_names
from etcray_storage.mvcc.rows import EXPIRY_AUTHOR, LATE_AUTHOR, OBSERVED_AUTHOR
from etcray_storage.query.changes.pieces import mapped
from etcray_storage.query.changes.sources import Sources

NAMES_MAX: Final = 10_000
"""The most names of each sort that are collected, besides those that the filters ask for."""
NAMES_SECONDS_MAX: Final = 8.0
"""The search for a name gives up after this time, and says how far it came."""
NEAREST_MAX: Final = 5

SHOWN: Final = ""
REJECTED: Final = "rejected"
"""A verdict is one of these two, or the category in which the change is counted as hidden."""


def user_of(author: str | None) -> str | None:
    return None if author in ("", EXPIRY_AUTHOR, LATE_AUTHOR, OBSERVED_AUTHOR) else author


class Filter:
    """A filter accepts the names that it lists, or all names if it lists none. A name after `!` is
    excluded."""

    def __init__(self, text: str | None) -> None:
        names = [name for one in (text or "").split(",") if (name := one.strip())]
        self.wanted: Final = [name for name in names if name[0] != "!"]
        self.excluded: Final = [name[1:] for name in names if name[0] == "!"]
        self.names: Final = self.wanted + self.excluded

    def accepts(self, name: str | None) -> bool:
        return (not self.wanted or name in self.wanted) and name not in self.excluded


class Filters:
    """A name in `kinds` may be followed by that of an object, as in `deployment/web`."""

    def __init__(self, namespaces: str | None, kinds: str | None, managers: str | None) -> None:
        self.namespaces, self.kinds, self.managers = Filter(namespaces), Filter(kinds), Filter(managers)
        self._by_sort = {"namespace": self.namespaces, "kind": self.kinds, "manager": self.managers}
        self.seen: Final[dict[str, set[str]]] = {sort: set() for sort in self._by_sort}
        self.namesakes: Final[set[str]] = set()
        """Custom kinds that were hidden, although they have the name of a wanted built-in kind."""
        self._missing = {(sort, name) for sort, one in self._by_sort.items() for name in one.names}
        self._objects: dict[str, set[str]] = {name: set() for name in self.kinds.names if "/" in name}
        """For each `KIND/NAME`, the objects of that kind that were seen."""
        self._short_names: dict[tuple[str, str], tuple[str, ...]] = {}

    def _is_kind(self, text: str, kind: Kind) -> bool:
        return kind.is_called(text.partition("/")[0], self._short_names.get((kind.group, kind.resource), ()))

    def verdicts(self, rows: pa.Table, shown: set[str]) -> pa.ChunkedArray:
        """Return each row's verdict by the filters on namespace and kind. Categories in `shown` are not
        hidden."""
        found = mapped(rows["identity"], partial(self._verdict, shown, ""), pa.string())
        for name in {text.partition("/")[2] for text in self._objects}:
            own = mapped(rows["identity"], partial(self._verdict, shown, name), pa.string())
            found = compute.if_else(compute.ends_with(rows["key"], f"/{name}"), own, found)
        return found

    def _verdict(self, shown: set[str], name: str, encoded: bytes | None) -> str:
        if encoded is None:
            return REJECTED if self.namespaces.wanted or self.kinds.wanted else SHOWN
        kind, namespace, *_ = decode_identity(encoded)

        def matches(text: str) -> bool:
            return text.partition("/")[2] in ("", name) and self._is_kind(text, kind)

        if not self.namespaces.accepts(namespace or None) or any(map(matches, self.kinds.excluded)):
            return REJECTED
        if kind.resource == "masterleases" and "leases" not in shown and not self.kinds.wanted:
            return "leases"
        if not self.kinds.wanted:
            category = {"Event": "events", "Lease": "leases"}.get(kind.name, SHOWN)
            return category if kind.is_built_in and category not in shown else SHOWN
        if any(map(matches, self.kinds.wanted)):
            return SHOWN
        typed = (text.removesuffix(f"/{name}").lower() for text in self.kinds.wanted)
        if any(kind.has_name(text) or built_in_names().get(text) == kind.name for text in typed):
            self.namesakes.add(kind.full_name)
            return "other_group"
        return REJECTED

    def forget_plain_names(self) -> None:
        """Limit `learn` to kinds that are not built in, which may be short names. All other names were
        checked before."""
        self._missing = {
            (sort, name)
            for sort, name in self._missing
            if sort == "kind" and name.lower().partition("/")[0].partition(".")[0] not in built_in_names()
        }

    def learn(self, sources: Sources, *, everything: bool = False) -> int:
        """Collect names, newest first, until all that the filters use are found. Returns the revision at
        which it gave up, or 0."""
        deadline = time.monotonic() + NAMES_SECONDS_MAX
        known: set[bytes] = set()
        waiting = list(range(len(sources.ranges)))
        while waiting and (self._missing or everything):
            source, short_names = waiting.pop(), len(self._short_names)
            if time.monotonic() > deadline:
                return sources.ranges[source][1]
            for rows in map(partial(sources.with_digests, source), sources.rows(source)):
                identities = set(rows["identity"].unique().drop_null().to_pylist())
                for encoded in identities - known:
                    self._learn_identity(decode_identity(encoded))
                known = identities | known if len(known) < NAMES_MAX else identities
                for author in rows["author"].filter(rows["identity"].is_null()).unique().to_pylist():
                    self._add("manager", user_of(author))
                self._learn_objects(rows)
            if self._objects and len(self._short_names) > short_names:  # its objects were passed over
                waiting = list(range(len(sources.ranges)))
        return 0

    def _add(self, sort: str, name: str | None) -> None:
        if name:
            self._missing.discard((sort, name))
            if len(self.seen[sort]) < NAMES_MAX:
                self.seen[sort].add(name)

    def _learn_identity(self, identity: Identity) -> None:
        self._add("namespace", identity.namespace)
        for manager in identity.managers:
            self._add("manager", manager)
        for kind, short_names in filter(None, [(identity.kind, ()), identity.defines]):
            self._add("kind", kind.full_name)
            for text in self.kinds.names:
                if kind.is_called(text.partition("/")[0], short_names):
                    if not self._is_kind(text, kind):
                        self._short_names[kind.group, kind.resource] = short_names
                    if text not in self._objects:
                        self._missing.discard(("kind", text))

    def _learn_objects(self, rows: pa.Table) -> None:
        def is_of(text: str, encoded: bytes | None) -> bool:
            return encoded is not None and self._is_kind(text, decode_identity(encoded).kind)

        for text, seen in self._objects.items():
            keys = rows["key"].filter(mapped(rows["identity"], partial(is_of, text), pa.bool_())).unique()
            for key in keys.to_pylist():
                name = f"{text.partition('/')[0]}/{key.rpartition(b'/')[2].decode(errors='replace')}"
                self._missing.discard(("kind", name))
                if len(seen) < NAMES_MAX:
                    seen.add(name)

    def complaints(self, gave_up_at: int) -> Iterator[tuple[str, str]]:
        """An entry and a note for each name that `learn` did not find."""
        for sort, name in sorted(self._missing):
            objects = self._objects.get(name) if sort == "kind" else None
            text = name if objects or sort != "kind" else name.partition("/")[0]
            note = f"the history has no {'object' if objects else sort} {text!r}"
            note += f" after revision {gave_up_at}" if gave_up_at else ""
            if nearest := _nearest(text.lower(), objects or self.seen[sort]):
                note += f"; the nearest: {', '.join(nearest)}"
            yield "unknown" if name in self._by_sort[sort].wanted and not gave_up_at else "warning", note


def _nearest(text: str, names: set[str]) -> list[str]:
    by_lower = {name.lower(): name for name in sorted(names)}
    found = [name for name in by_lower if text in name] + get_close_matches(text, by_lower, NEAREST_MAX)
    found = found or get_close_matches(text, by_lower, NEAREST_MAX, cutoff=0)
    return [by_lower[name] for name in dict.fromkeys(found)][:NEAREST_MAX]
