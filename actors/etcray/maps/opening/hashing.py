"""Adds the hashes of a call's code and state to its definition."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import islice
from socket import gethostname
from typing import Any

import msgspec

from etcray.maps import records
from etcray.maps.identity import code, fingerprints, imported, state, varying
from etcray.maps.records import PARTS_MAX, Definition, Single


@dataclass(frozen=True, slots=True)
class Hashed:
    definition: Definition
    is_partial: bool = False
    """Whether the hash of the code alone would miss another model."""
    classes_have_singles: bool = False
    values: imported.Values | None = None
    singles: Mapping[str, Any] = field(default_factory=dict)
    unclear: tuple[str, ...] = ()
    """Imported globals that differ from the earlier run's, perhaps only because they always do."""


def hashed(
    definition: Definition, function: Any, classes: Iterable[type], assumed: Mapping[str, bytes]
) -> Hashed:
    """Raises MapError."""
    main = code.of_code(function, assumed)
    state_hash, parts = state.of_state(function, main)
    codes, item_classes, class_states = [main], dict[str, str](), dict[str, str]()
    for kind in sorted(classes, key=lambda kind: kind.__qualname__):
        codes.append(code.of_code(kind, assumed))
        item_classes[kind.__qualname__] = max(codes[-1].digest, item_classes.get(kind.__qualname__, ""))
        name = records.ITEM_CLASS + kind.__qualname__
        class_states[name] = max(state.of_state(kind, codes[-1])[0], class_states.get(name, ""))
    singles = {name: value for one in codes for name, value in one.singles.items()}
    source_of = cache(_source_digest)
    definition = msgspec.structs.replace(
        definition,
        function_hash=main.digest,
        hash_format=records.HASH_FORMAT,
        parts=_first(main.parts),
        item_classes=_first(item_classes),
        state_format=records.STATE_FORMAT,
        state_hash=state_hash,
        states=_first(parts) | _first(class_states),
        singles={
            name: Single(
                (assumed.get(name) or state.of_value(value)).hex(),
                state.of_value(varying.unordered(value))[:4].hex(),
                state.of_value(varying.fixed_part(value))[:4].hex(),
                source_of(name.rpartition(".")[0]),
            )
            for name, value in islice(singles.items(), PARTS_MAX)
        },
    )
    is_partial, in_classes = any(one.is_partial for one in codes), any(one.singles for one in codes[1:])
    return Hashed(definition, is_partial, in_classes, imported.values_of(codes), singles)


def beside(earlier: Definition, now: Hashed, function: Any, classes: Iterable[type]) -> Hashed:
    """Let a global that differs with each import count with the value that the earlier run had.

    It stays unclear if more than its order, time or ID differs, or after an edit of its module. So does a
    value that only has another order: a small set often has the same order in two imports."""
    before, wanted = earlier.singles, now.definition.singles
    changed = [name for name, one in wanted.items() if before.get(name, one).value != one.value]
    if not changed:
        return now
    found = _varying({name: now.singles[name] for name in changed})
    clear = [name for name in found or () if _is_made_alike(before[name], wanted[name])]
    unclear = tuple(
        name
        for name in changed
        if name not in clear
        if found is None or name in found or _has_only_another_order(before[name], wanted[name])
    )
    assumed = {name: bytes.fromhex(before[name].value) for name in (*clear, *unclear)}
    return replace(hashed(now.definition, function, classes, assumed), unclear=unclear) if assumed else now


def _is_made_alike(before: Single, now: Single) -> bool:
    return (before.fixed, before.module) == (now.fixed, now.module)


def _has_only_another_order(before: Single, now: Single) -> bool:
    return (before.unordered, before.module) == (now.unordered, now.module)


def _varying(values: Mapping[str, Any]) -> list[str] | None:
    """Those of these globals that differ with each import, or None if their modules cannot be imported.

    It takes two new imports, since the main program may have assigned the values that this process has."""
    modules = sorted({name.rpartition(".")[0] for name in values})
    read = partial(state.of_globals, list(values))
    if (first := varying.after_new_import(modules, read)) is None:
        return None
    own = {name: state.of_value(value) for name, value in values.items()}
    if (second := first if first == own else varying.after_new_import(modules, read)) is None:
        return None
    host = state.of_value(gethostname())
    return [name for name in values if first[name] != second[name] or first[name] == own[name] == host]


def _source_digest(module: str) -> str:
    return fingerprints.Hasher().digest(fingerprints.source_of(module))[:4].hex()


def _first(parts: Mapping[str, str]) -> dict[str, str]:
    return dict(islice(parts.items(), PARTS_MAX))
