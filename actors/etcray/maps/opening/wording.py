# etcray: pure
"""The error for each reason to refuse a run, and the note on one that discards results."""

from __future__ import annotations

from typing import Final

from etcray.maps import records
from etcray.maps.errors import MapChangedError, MapError
from etcray.maps.opening import deciding
from etcray.maps.opening.facts import OtherItem
from etcray.maps.records import Definition
from etcray_storage.files import urls

NAMES_SHOWN_MAX: Final = 5

_DISCARD: Final = 'use another name, or pass on_change="restart" to discard its results'
_USE_KEYS: Final = "To add, remove or reorder items, start a job with key="


def error_for(name: str, reason: deciding.Reason) -> MapError:
    match reason:
        case deciding.NewerFormat(found):
            return MapError(f"the job {name!r} has format {found}, which needs a newer etcray")
        case deciding.ReadOnlyFormat(codec):
            arguments = repr(name) if codec == "json" else f'{name!r}, codec="{codec}"'
            return MapError(
                f"the job {name!r} is from an earlier release of etcray, and cannot resume because its items "
                f"cannot be compared with these. map_results({arguments}) yields each result with the index "
                "of its item: run the other items under another name. To discard the results, call "
                f"delete_map({name!r})"
            )
        case deciding.OlderHash():
            return _older_hash(name, reason)
        case deciding.OtherState(names, is_in_folder):
            shown = ", ".join(names[:NAMES_SHOWN_MAX]) or "the function, or an object that it uses"
            return MapChangedError(
                f"the job {name!r} has the same code as before, but another state of {shown}. That may be "
                "another model, or only an upgraded library or a time in the object. To keep the results, "
                'pass on_change="keep", and version= if this happens in every run. '
                + _deleting(name, is_in_folder=is_in_folder)
            )
        case deciding.TwoJobs(folder, results):
            return MapError(
                f"{urls.shown(folder)} has a job {name!r}, and the store has another one with {results:,} "
                f"results. To keep only the first, call delete_map({name!r}). Or pass another storage="
            )
        case deciding.MissingFiles(folder, results):
            return MapError(
                f"the files with {results:,} results of the job {name!r} are missing or damaged in "
                f"{urls.shown(folder)}. If they have moved, pass their new storage=. Or "
                'pass on_change="keep" to compute them again'
            )
    problem, advice = _change(name, reason)
    advice = f"{advice}. Or {_DISCARD}" if advice else _DISCARD.capitalize()
    return MapChangedError(f"{problem}. {advice}")


def _deleting(name: str, *, is_in_folder: bool) -> str:
    storage = ", with the job's storage=" if is_in_folder else ""
    return f'To discard its results, call delete_map({name!r}){storage}: on_change="restart" does not do that'


def _older_hash(name: str, reason: deciding.OlderHash) -> MapError:
    discard = _deleting(name, is_in_folder=reason.is_in_folder)
    if reason.change is not None:
        return MapChangedError(
            f"{_change(name, reason.change)[0]}. The job is from an earlier release of etcray: repeat its "
            f'original call with on_change="keep" to resume it, or use another name. {discard}'
        )
    return MapError(
        f"the job {name!r} is from an earlier release of etcray, so map cannot tell whether its code or "
        f'its objects have changed. Pass on_change="keep" once, to resume it with the present code. {discard}'
    )


def discarding(name: str, results: int, change: deciding.Change) -> str:
    counted = "1 result" if results == 1 else f"{results:,} results"
    return f'on_change="restart" discards {counted}, because {_change(name, change)[0]}'


def _change(name: str, change: deciding.Change) -> tuple[str, str]:
    """What has changed, and the way to keep the results if there is one."""
    started = f"the job {name!r} was started"
    match change:
        case deciding.NoDefinition():
            return f"{records.prefix_of(name).decode()}job is not a job definition", ""
        case deciding.OtherKeys(had_keys):
            return f"{started} {'with' if had_keys else 'without'} key=", ""
        case deciding.OtherCodec(codec, can_keep):
            advice = 'Pass on_change="keep" to keep the results so far, as they were converted'
            return f'{started} with codec="{codec}"', advice if can_keep else ""
        case OtherItem(index, shown):
            return f"{started} with other items (item {index} differs: {shown})", _USE_KEYS
        case deciding.OtherCount(then, now, may_grow):
            return (
                f"{started} with other items ({then:,} then, {'at least ' if may_grow else ''}{now:,} now)",
                'Pass on_change="keep" to keep the results of the common items',
            )
        case deciding.OtherCode(before, wanted):
            advice = 'Pass on_change="keep" to compute only the missing results'
            if wanted.version is None:
                advice += ", and version= to say yourself when the code has changed"
            what = _changed_code(before, wanted)
            return f"the function of the job {name!r} ({before.function}) has changed: {what}", advice


def _changed_code(before: Definition, now: Definition) -> str:
    if before.version != now.version:
        return f"version={before.version!r} then, {now.version!r} now"
    classes = deciding.changed_names(before.item_classes, now.item_classes)
    names = [records.ITEM_CLASS + name for name in classes] + deciding.changed_names(before.parts, now.parts)
    return (
        ", ".join(names[:NAMES_SHOWN_MAX])
        or "it is another one, or has other arguments, attributes or values"
    )
