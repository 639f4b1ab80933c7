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

from etcray_storage.kubernetes.digest import BOOKKEEPING, LAST_APPLIED
from etcray_storage.kubernetes.masking import AFTER, BEFORE, MASK, PUBLIC_PATH, masked_object

FIELDS_MAX: Final = 50
LINES_MAX: Final = 40
CHARACTERS_MAX: Final = 200
"""These limit the fields of a change, the lines of a field and the characters of a line, unless whole values
are requested."""
CONTEXT_CHARACTERS: Final = 30
"""A long text is shown from this many characters before its first difference."""
CONTEXT_LINES: Final = 2
"""So many equal lines are shown before and after those that differ."""
SIDE_ROWS_MAX: Final = 2_000
SIDE_CHARACTERS_MAX: Final = 10_000
SIDE_CONTEXT_CHARACTERS: Final = 500
"""These limit `side_by_side`, because a browser takes seconds to render more."""
ALIGNED_MAX: Final = 2_000
"""Alignment takes quadratic time, so it is skipped if more lines or items than this differ."""

IDENTIFIERS: Final = (
    "name", "mountPath", "devicePath", "type", "uid", "id", "key", "ip", "containerPort", "port",
    "topologyKey", "host", "path",
)  # fmt: skip
"""The first of these members that is unique in both lists identifies their items."""

_STATUS: Final = re.compile(r"status($|[.\[])")
_PLAIN_NAME: Final = re.compile(r"[A-Za-z_][\w-]*")
_PLAIN_IDENTIFIER: Final = re.compile(r"[\w./:-]+")
_ABSENT: Final = object()
_encode: Final = msgspec.json.Encoder(order="sorted").encode
_Difference = tuple[str, str, Any, Any]

Cell = str | tuple[str, str, str] | None
"""One side of a row: an unchanged line, a changed line in three parts of which the middle one differs, or no
line."""


class Field(msgspec.Struct, frozen=True):
    """One difference. `old` and `new` are for display, and None where there is no such field."""

    path: str
    change: str
    """`added`, `removed`, `changed` or `reordered`."""
    old: str | None = None
    new: str | None = None
    lines: list[str] | None = None
    """If set, this replaces `old` and `new`: the lines that differ, each after `- ` or `+ `, and their
    context after two spaces. `…` stands for the equal lines between two contexts."""


class Compared(msgspec.Struct, frozen=True):
    fields: list[Field]
    more: int
    """The number of fields that are left out."""
    is_status: bool
    """A Kubernetes object in which nothing changed but `status` and bookkeeping."""


def compare(
    old: bytes | None, new: bytes | None, *, is_object: bool, whole: bool, with_status: bool = True
) -> Compared:
    """None stands for no value. `is_object`: they are Kubernetes objects as JSON, so leave out the metadata
    that changes with every write, and their status unless `with_status`."""
    try:
        before, after = _document(old, is_object), _document(new, is_object)
        return _compared(list(_differences("", before, after)), is_object, whole, with_status)
    except (ValueError, RecursionError):  # not JSON, or beyond the limits of the parser
        if old == new:
            return Compared([], 0, False)
    try:
        texts = [_ABSENT if one is None else one.decode() for one in (old, new)]
    except UnicodeDecodeError:
        sizes = [None if one is None else f"{len(one):,} bytes" for one in (old, new)]
        return Compared([Field("", _change(old is None, new is None), sizes[0], sizes[1])], 0, False)
    before, after = _as_stored(texts[0], texts[1]), _as_stored(texts[1], texts[0])
    return _compared([("", _change(old is None, new is None), before, after)], False, whole)


def masked_field(field: Field) -> Field:
    """Mask a changed field of a Secret. One without a path holds the whole object."""
    if PUBLIC_PATH.match(field.path):
        return field
    if field.change not in ("added", "removed"):
        return Field(field.path, field.change, BEFORE, AFTER)
    whole = "" if field.path else field.old or field.new or ""
    text = masked_object(whole.encode(), None, MASK) or MASK
    if field.change == "added":
        return Field(field.path, field.change, new=text)
    return Field(field.path, field.change, old=text)


def _as_stored(text: Any, other: Any) -> Any:
    """JSON gets no further quotes, unless it would then read like the other value, or that is shown as
    lines."""
    if text is _ABSENT or not _is_line_of_json(text):
        return text
    is_plain = other is not _ABSENT and not _is_line_of_json(other)
    return text if is_plain and ("\n" in other or _text(other) == text) else msgspec.Raw(text.encode())


def _is_line_of_json(text: str) -> bool:
    """Without quotes, spaces at an end and control characters could not be seen."""
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return False
    return text.isprintable() and text == text.strip()


def side_by_side(old: str, new: str) -> list[str | tuple[Cell, Cell]]:
    """The rows of a table that compares two texts. A text in place of a row says what is left out."""
    rows: list[str | tuple[Cell, Cell]] = []
    more = 0
    for run in _runs(old.split("\n"), new.split("\n")):
        room = max(0, SIDE_ROWS_MAX - len(rows))
        if not isinstance(run, int):
            rows += [(_cell(one, other), _cell(other, one)) for one, other in islice(zip_longest(*run), room)]
            more += max(0, max(map(len, run)) - room)
        elif room:
            rows.append(f"{run:,} equal line{'' if run == 1 else 's'}")
        else:
            more += run
    return [*rows, f"{more:,} more line{'' if more == 1 else 's'}"] if more else rows


def _cell(line: str | None, other: str | None) -> Cell:
    def beginning(text: str, most: int = SIDE_CHARACTERS_MAX) -> str:
        return text if len(text) <= most else f"{text[:most]}…"

    if line is None:
        return None
    if line == other:
        return beginning(line)
    if other is None:
        return beginning(line), "", ""
    start = _in_common(line, other)
    stop = len(line) - _in_common(line[start:][::-1], other[start:][::-1])
    before = beginning(line[:start][::-1], SIDE_CONTEXT_CHARACTERS)[::-1]
    return before, beginning(line[start:stop]), beginning(line[stop:], SIDE_CONTEXT_CHARACTERS)


def _runs(old: list[str], new: list[str]) -> Iterator[tuple[list[str], list[str]] | int]:
    """Yield the old and the new lines of each run that differs or is context. Between two runs, yield the
    number of equal lines that are left out."""
    done, leading = 0, 0
    for run in (*_unequal(old, new), None):
        equal = old[done : run[0].start if run else None]
        end = max(leading, len(equal) - (CONTEXT_LINES if run else 0))
        if head := equal[:leading]:
            yield head, head
        if end > leading:
            yield end - leading
        if rest := equal[end:]:
            yield rest, rest
        if run:
            yield old[run[0].start : run[0].stop], new[run[1].start : run[1].stop]
            done, leading = run[0].stop, CONTEXT_LINES


def _document(value: bytes | None, is_object: bool) -> Any:
    """Numbers keep their digits, and do not equal booleans."""
    if value is None:
        return _ABSENT
    found = json.loads(value, parse_int=msgspec.Raw, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)
    if not isinstance(found, dict | list):
        raise ValueError("no object or array")
    if is_object and isinstance(found, dict) and isinstance(metadata := found.get("metadata"), dict):
        for name in BOOKKEEPING:
            metadata.pop(name, None)
        if isinstance(annotations := metadata.get("annotations"), dict):
            annotations.pop(LAST_APPLIED, None)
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
    """For each difference, return the range of the old items and the range of the new items that replace
    them."""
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


def _compared(found: list[_Difference], is_object: bool, whole: bool, with_status: bool = True) -> Compared:
    others = [one for one in found if not (is_object and _STATUS.match(one[0]))]
    is_status, found = is_object and not others, found if with_status else others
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
    """An empty last line is shown only if it is a difference."""
    if _ABSENT in (old, new) or old[-1:] == new[-1:] == "\n":
        before, after = ([] if one is _ABSENT else one.removesuffix("\n").split("\n") for one in (old, new))
    else:
        before, after = old.split("\n"), new.split("\n")
    lines, runs = [], list(_runs(before, after))
    for place, run in enumerate(runs):
        if isinstance(run, int):
            if 0 < place < len(runs) - 1:
                lines.append("…")
            continue
        olds, news = run
        for mark, own, other in [(" ", olds, [])] if olds == news else [("-", olds, news), ("+", news, olds)]:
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
