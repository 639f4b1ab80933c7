# etcray: pure
"""The fields in which two values of a key differ, as `etcray log`, `etcray diff` and the console show them.

JSON is compared by path. The items of a list are matched by a member that identifies them, such as `name`, or
else aligned like the lines of a text, so an inserted item is one change. Texts of several lines get a line
diff. A value that is not a JSON object or array is one field with an empty path.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from itertools import islice, zip_longest
from typing import Any, Final

import msgspec

FIELDS_MAX: Final = 50
LINES_MAX: Final = 40
CHARACTERS_MAX: Final = 200
"""These limit the fields of a change, the lines of a field and the characters of a line, unless whole values
are requested."""
CONTEXT_CHARACTERS: Final = 30
"""A long text is shown from this many characters before its first difference."""
ALIGNED_MAX: Final = 2_000
"""Alignment takes quadratic time, so it is skipped if more lines or items than this differ."""

IDENTIFIERS: Final = (
    "name", "mountPath", "devicePath", "type", "uid", "id", "key", "ip", "containerPort", "port",
    "topologyKey", "host", "path",
)  # fmt: skip
"""The first of these members that is unique in both lists identifies their items."""

_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_BOOKKEEPING: Final = ("resourceVersion", "generation", "managedFields")
_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][\w-]*")
_PLAIN_IDENTIFIER: Final = re.compile(r"[\w./:-]+")
_ABSENT: Final = object()
_encode: Final = msgspec.json.Encoder(order="sorted").encode
_Difference = tuple[str, str, Any, Any]


class Field(msgspec.Struct, frozen=True):
    """One difference. `old` and `new` are for display, and None where there is no such field."""

    path: str
    change: str
    """`added`, `removed`, `changed` or `reordered`."""
    old: str | None = None
    new: str | None = None
    lines: list[str] | None = None
    """If set, this replaces `old` and `new`: the lines that differ, each after `- ` or `+ `."""


class Compared(msgspec.Struct, frozen=True):
    fields: list[Field]
    more: int
    """The number of fields that are left out."""
    is_status: bool
    """A Kubernetes object in which nothing changed but `status` and bookkeeping."""


def compare(old: bytes | None, new: bytes | None, *, is_object: bool, whole: bool) -> Compared:
    """None stands for no value. `is_object`: they are Kubernetes objects as JSON, so leave out the metadata
    that changes with every write."""
    try:
        before, after = _document(old, is_object), _document(new, is_object)
        return _compared(list(_differences("", before, after)), is_object, whole)
    except (ValueError, RecursionError):  # not JSON, or beyond the limits of the parser
        if old == new:
            return Compared([], 0, False)
    try:
        texts = [_ABSENT if one is None else one.decode() for one in (old, new)]
    except UnicodeDecodeError:
        sizes = [None if one is None else f"{len(one):,} bytes" for one in (old, new)]
        return Compared([Field("", _change(old is None, new is None), sizes[0], sizes[1])], 0, False)
    return _compared([("", _change(old is None, new is None), texts[0], texts[1])], False, whole)


def fields_json(old: bytes | None, new: bytes | None, is_object: bool, whole: bool) -> str:
    """This is `compare` as a SQL function, with its result as JSON."""
    return msgspec.json.encode(compare(old, new, is_object=is_object, whole=whole)).decode()


def _document(value: bytes | None, is_object: bool) -> Any:
    """Numbers keep their digits, and do not equal booleans."""
    if value is None:
        return _ABSENT
    found = json.loads(value, parse_int=msgspec.Raw, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)
    if not isinstance(found, dict | list):
        raise ValueError("no object or array")
    if is_object and isinstance(found, dict) and isinstance(metadata := found.get("metadata"), dict):
        for name in _BOOKKEEPING:
            metadata.pop(name, None)
        if isinstance(annotations := metadata.get("annotations"), dict):
            annotations.pop(_LAST_APPLIED, None)
            if not annotations:
                del metadata["annotations"]
    return found


def _change(is_added: bool, is_removed: bool) -> str:
    return "added" if is_added else "removed" if is_removed else "changed"


def _differences(path: str, old: Any, new: Any) -> Iterator[_Difference]:
    if old == new:
        return
    if isinstance(old, dict) and isinstance(new, dict):
        for name in sorted(old.keys() | new.keys()):
            step = f"{'.' if path else ''}{name}" if _PLAIN_NAME.fullmatch(name) else f"[{_text(name)}]"
            yield from _differences(path + step, old.get(name, _ABSENT), new.get(name, _ABSENT))
    elif isinstance(old, list) and isinstance(new, list):
        yield from _of_lists(path, old, new)
    else:
        yield path, _change(old is _ABSENT, new is _ABSENT), old, new


def _of_lists(path: str, old: list[Any], new: list[Any]) -> Iterator[_Difference]:
    for name in IDENTIFIERS:
        olds, news = _by_identifier(old, name), _by_identifier(new, name)
        if olds is None or news is None:
            continue
        for item in {**news, **olds}:
            yield from _differences(
                f"{path}[{name}={item}]", olds.get(item, _ABSENT), news.get(item, _ABSENT)
            )
        order = [item for item in olds if item in news], [item for item in news if item in olds]
        if order[0] != order[1]:
            before, after = (msgspec.Raw(f"[{', '.join(one)}]") for one in order)
            yield path, "reordered", before, after
        return
    for removed, added in _unequal([_text(one) for one in old], [_text(one) for one in new]):
        for was, now in zip_longest(removed, added):
            sides = _ABSENT if was is None else old[was], _ABSENT if now is None else new[now]
            yield from _differences(f"{path}[{was if now is None else now}]", *sides)


def _by_identifier(items: list[Any], name: str) -> dict[str, Any] | None:
    """Index the items by this member. The result is None unless each item has a different text or number in
    it."""
    found = {}
    for item in items:
        value = item.get(name) if isinstance(item, dict) else None
        if not isinstance(value, str | msgspec.Raw):
            return None
        found[value if isinstance(value, str) and _PLAIN_IDENTIFIER.fullmatch(value) else _text(value)] = item
    return found if len(found) == len(items) else None


def _unequal(old: Sequence[str], new: Sequence[str]) -> list[tuple[range, range]]:
    """The places of the runs that were removed, and of those that replaced them."""
    start = _in_common(old, new)
    end = _in_common(old[start:][::-1], new[start:][::-1])
    olds, news = range(start, len(old) - end), range(start, len(new) - end)
    if max(len(olds), len(news)) > ALIGNED_MAX:
        return [(olds, news)]
    steps = SequenceMatcher(None, old[start : olds.stop], new[start : news.stop]).get_opcodes()
    return [(olds[a:b], news[c:d]) for step, a, b, c, d in steps if step != "equal"]


def _in_common(old: Sequence[str], new: Sequence[str]) -> int:
    """The length of the common beginning."""
    unequal = (place for place, (one, other) in enumerate(zip(old, new, strict=False)) if one != other)
    return next(unequal, min(len(old), len(new)))


def _text(value: Any) -> str:
    return _encode(value).decode()


def _compared(found: list[_Difference], is_object: bool, whole: bool) -> Compared:
    is_status = is_object and all(re.match(r"status($|[.\[])", path) for path, *_ in found)
    shown = found if whole else found[:FIELDS_MAX]
    return Compared([_field(*one, whole) for one in shown], len(found) - len(shown), is_status)


def _field(path: str, change: str, old: Any, new: Any, whole: bool) -> Field:
    texts = [one for one in (old, new) if one is not _ABSENT]
    if all(isinstance(one, str) for one in texts) and any("\n" in one for one in texts):
        return Field(path, change, lines=_lines(old, new, whole))
    before, after = (None if one is _ABSENT else _text(one) for one in (old, new))
    if not whole:
        before, after = _shortened(before, after), _shortened(after, before)
    return Field(path, change, before, after)


def _lines(old: Any, new: Any, whole: bool) -> list[str]:
    """A text that was added or removed as a whole has no empty last line."""
    if old is _ABSENT or new is _ABSENT:
        before, after = ([] if one is _ABSENT else one.removesuffix("\n").split("\n") for one in (old, new))
    else:
        before, after = old.split("\n"), new.split("\n")
    lines = []
    for removed, added in _unequal(before, after):
        olds, news = before[removed.start : removed.stop], after[added.start : added.stop]
        for mark, own, other in (("-", olds, news), ("+", news, olds)):
            for line, beside in islice(zip_longest(own, other), len(own)):
                lines.append(f"{mark} {line if whole else _shortened(line, beside)}")
    _text(lines)  # raises for half of a surrogate pair
    if whole or len(lines) <= LINES_MAX:
        return lines
    return [*lines[:LINES_MAX], f"… {len(lines) - LINES_MAX:,} more lines"]


def _shortened(text: str | None, other: str | None) -> str | None:
    """The part of a long text in which it begins to differ from the other."""
    if text is None or max(len(text), len(other or "")) <= CHARACTERS_MAX:
        return text
    start = max(0, _in_common(text, other or "") - CONTEXT_CHARACTERS)
    end = start + CHARACTERS_MAX
    return f"{'…' if start else ''}{text[start:end]}{'…' if end < len(text) else ''}"
