# etcray: pure
"""Decides what a run does with the results of earlier runs. The manual shows this decision as a table.

1. Results are discarded only with `on_change="restart"`, and only if something has changed.
2. Results of other items are never kept. Results of other code are kept only with `on_change="keep"`.
3. Results that may only be out of reach are not computed again without being asked for.
4. A hash of an older format says nothing about the code. Only `on_change="keep"` resumes such a job, and no
   run discards it. In format 1 that is also true of the hash of the items, so no run resumes it either.
5. The same holds if only the state of objects differs, or if the earlier run did not hash it.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from msgspec.structs import replace

from etcray.maps.opening.facts import Facts, OtherItem
from etcray.maps.options import OnChange
from etcray.maps.records import (
    FILES_FORMAT,
    FOLDER_FORMAT,
    HASH_FORMAT,
    ITEM_CLASS,
    PARTS_MAX,
    STORE_FORMAT,
    Definition,
)

# --- reasons ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class NoDefinition:
    """The job's key holds something else."""


@dataclass(frozen=True, slots=True)
class OtherKeys:
    had_keys: bool


@dataclass(frozen=True, slots=True)
class OtherCodec:
    before: str
    can_keep: bool


@dataclass(frozen=True, slots=True)
class OtherCount:
    before: int
    now: int
    may_grow: bool


@dataclass(frozen=True, slots=True)
class OtherCode:
    before: Definition
    now: Definition


Change = NoDefinition | OtherKeys | OtherCodec | OtherItem | OtherCount | OtherCode


@dataclass(frozen=True, slots=True)
class NewerFormat:
    format: int


@dataclass(frozen=True, slots=True)
class ReadOnlyFormat:
    codec: str


@dataclass(frozen=True, slots=True)
class OlderHash:
    change: Change | None
    """A difference that `on_change="keep"` does not accept either."""
    is_in_folder: bool


@dataclass(frozen=True, slots=True)
class OtherState:
    names: tuple[str, ...]
    is_in_folder: bool


@dataclass(frozen=True, slots=True)
class TwoJobs:
    """The folder has one job, and the store has the results of another with the same name."""

    folder: str
    results: int


@dataclass(frozen=True, slots=True)
class MissingFiles:
    folder: str
    results: int


Reason = Change | NewerFormat | ReadOnlyFormat | OlderHash | OtherState | TwoJobs | MissingFiles

# --- outcomes -----------------------------------------------------------------------------------


class Source(Enum):
    """Where a resumed run finds the earlier results."""

    IN_PLACE = auto()
    FOLDER_ALONE = auto()
    """The store does not know the job of the folder, so its keys are replaced."""
    OTHER_FOLDER = auto()
    OLDER_FORMAT = auto()
    """They move into the folder, from the store or from the files of format 3."""


@dataclass(frozen=True, slots=True)
class Begin:
    """There is no earlier job."""


@dataclass(frozen=True, slots=True)
class Restart:
    change: Change


@dataclass(frozen=True, slots=True)
class Resume:
    definition: Definition
    source: Source


@dataclass(frozen=True, slots=True)
class Refuse:
    reason: Reason


Decision = Begin | Restart | Resume | Refuse


def decide(facts: Facts) -> Decision:
    if (obstacle := _obstacle(facts)) is not None:
        return Refuse(obstacle)
    if not facts.is_in_store and facts.in_folder is None:
        return Begin()
    if _needs_older_hash(facts):
        change = _change(facts, "keep")
        if change is not None or facts.on_change != "keep":
            return Refuse(OlderHash(change, facts.in_folder is not None))
    if (change := _change(facts, facts.on_change)) is not None:
        return Restart(change) if facts.on_change == "restart" else Refuse(change)
    assert facts.earlier is not None, "a missing definition is a change"
    if facts.on_change != "keep" and (names := _changed_state(facts.earlier, facts)) is not None:
        return Refuse(OtherState(names, facts.in_folder is not None))
    if _are_all_files_missing(facts) and facts.on_change == "error":
        return Refuse(MissingFiles(facts.earlier.folder, facts.reported_results))
    return Resume(_continued(facts.earlier, facts.wanted), _source(facts))


def _obstacle(facts: Facts) -> NewerFormat | TwoJobs | ReadOnlyFormat | None:
    stored, in_folder = facts.stored, facts.in_folder
    if stored is None:
        return None
    if stored.format > FILES_FORMAT:
        return NewerFormat(stored.format)
    needs_store = stored.format < FOLDER_FORMAT and facts.reported_results > 0
    if needs_store and in_folder is not None and in_folder.id != stored.id:
        return TwoJobs(facts.folder, facts.reported_results)
    if stored.format < STORE_FORMAT and in_folder is None:
        return ReadOnlyFormat(stored.codec)
    return None


def _has_older_hash(before: Definition | None, facts: Facts) -> bool:
    if before is None or before.version is not None:
        return False
    if before.hash_format < HASH_FORMAT:
        return True
    if before.state_format or facts.wanted.version is not None:
        return False
    # In place of an object or a time, that run hashed the statements that define it. An edit still shows.
    if any(name.startswith("function ") for name in changed_names(before.parts, facts.wanted.parts)):
        return False
    if _is_same_code(before, facts.wanted):
        return facts.is_partial
    if facts.classes_have_singles and changed_names(before.item_classes, facts.wanted.item_classes):
        return True  # their parts are not stored
    had_statements = any(name.startswith("the definition of ") for name in before.parts)
    return facts.is_partial or had_statements or len(before.parts) >= PARTS_MAX


def _needs_older_hash(facts: Facts) -> bool:
    """An interrupted copy has the present hash in the new folder, and other results still in the old one."""
    is_copying = _source(facts) is Source.OTHER_FOLDER
    return _has_older_hash(facts.earlier, facts) or (is_copying and _has_older_hash(facts.stored, facts))


def _change(facts: Facts, on_change: OnChange) -> Change | None:
    """The first difference from the earlier run that `on_change` does not accept."""
    earlier, wanted, keeps = facts.earlier, facts.wanted, on_change == "keep"
    if earlier is None:
        return NoDefinition()
    if earlier.has_keys != wanted.has_keys:
        return OtherKeys(earlier.has_keys)
    reads_any_codec = wanted.codec == "pickle"
    if earlier.codec != wanted.codec and not (reads_any_codec and keeps):
        return OtherCodec(earlier.codec, reads_any_codec)
    if not wanted.has_keys:
        count = count_change(facts.count, facts.items_read, on_change, may_grow=facts.has_more_items)
        if (items := facts.difference or count) is not None:
            return items
    if keeps or _is_same_code(earlier, wanted):
        return None
    return OtherCode(earlier, wanted)


def count_change(before: int | None, now: int, on_change: OnChange, *, may_grow: bool) -> OtherCount | None:
    if before is None or on_change == "keep" or now == before or (may_grow and now < before):
        return None
    return OtherCount(before, now, may_grow)


def accepts_code_of(stored: Definition, facts: Facts) -> bool:
    """Whether a resumed run may add the results that the store names to those in its folder."""
    if _has_older_hash(stored, facts):
        return facts.on_change == "keep"
    return _is_same_code(stored, facts.wanted) and _changed_state(stored, facts) is None


def _changed_state(before: Definition, facts: Facts) -> tuple[str, ...] | None:
    """The names of the objects that differ, as far as they are known. None if none does."""
    now = facts.wanted
    if not before.state_format or not now.state_format:
        return None
    singles = ({name: one.value for name, one in side.singles.items()} for side in (before, now))
    names = (*changed_names(before.states, now.states), *changed_names(*singles), *facts.unclear)
    return tuple(dict.fromkeys(names)) if names or before.state_hash != now.state_hash else None


def _is_same_code(before: Definition, now: Definition) -> bool:
    is_same_function = (before.version, before.function_hash) == (now.version, now.function_hash)
    return is_same_function and not changed_names(before.item_classes, now.item_classes)


def changed_names(before: dict[str, str], now: dict[str, str]) -> list[str]:
    """The names that both have, with different hashes."""
    return [name for name, digest in now.items() if before.get(name, digest) != digest]


def _are_all_files_missing(facts: Facts) -> bool:
    if facts.stored is None or facts.stored.format < FOLDER_FORMAT:
        return False
    return facts.reported_results > 0 and facts.in_folder is None and not facts.has_files_elsewhere


def _continued(earlier: Definition, wanted: Definition) -> Definition:
    comparable = earlier.item_classes if earlier.hash_format == wanted.hash_format else {}
    class_states = {name: one for name, one in earlier.states.items() if name.startswith(ITEM_CLASS)}
    return replace(
        wanted,
        format=earlier.format,
        id=earlier.id,
        folder=earlier.folder,
        item_classes=comparable | wanted.item_classes,
        states=class_states | wanted.states,
    )


def _source(facts: Facts) -> Source:
    stored, in_folder = facts.stored, facts.in_folder
    if stored is None or (in_folder is not None and in_folder.id != stored.id):
        return Source.FOLDER_ALONE
    if not facts.folder:
        return Source.IN_PLACE
    if stored.format < FOLDER_FORMAT:
        return Source.OLDER_FORMAT
    return Source.IN_PLACE if stored.folder == facts.folder else Source.OTHER_FOLDER
