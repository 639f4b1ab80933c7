# etcray: pure
"""Translates PostgreSQL's regular expressions, SIMILAR TO patterns and `to_char` formats.

Each function accepts the part of the syntax that it knows, and raises UnsupportedError for the rest.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

from etcray_storage.query.syntax.sql_tokens import literal


class UnsupportedError(Exception):
    """PostgreSQL's answer cannot be given."""

    def __init__(self, what: str, advice: str = "") -> None:
        super().__init__(what, advice)

    def __str__(self) -> str:
        what, advice = self.args
        return f"{what} is not supported on the PostgreSQL port{advice and ': '}{advice}"


_CLASSES: Final = {
    **dict.fromkeys((r"\d", "[:digit:]"), "0-9"),
    **dict.fromkeys((r"\s", "[:space:]"), r"\s\v"),
    r"\w": r"\pL\p{Nd}_",
    "[:alnum:]": r"\pL\p{Nd}",
    "[:alpha:]": r"\pL",
    "[:lower:]": r"\p{Ll}",
    "[:upper:]": r"\p{Lu}",
    "[:xdigit:]": "0-9a-fA-F",
}
"""RE2's own classes have only ASCII letters."""
_ESCAPE: Final = r"\\[dswntr]|\\[ -/:-@\[-`{-~]"
_IN_BRACKETS: Final = re.compile(rf"\[:\w+:\]|{_ESCAPE}|[^\\\[\]]")
_PIECE: Final = re.compile(
    rf"""(?P<set>\[\^?(?:{_IN_BRACKETS.pattern})+\])|(?P<count>(?:[*+?]|\{{\d{{1,3}}(?:,\d{{0,3}})?\}})\??)"""
    rf"""|(?P<mark>\(\?:|\((?!\?)|[)|^$])|(?P<atom>{_ESCAPE}|\\[DSW]|[^\\\[({{])"""
)


def _pieces(pattern: str) -> Iterator[tuple[str, str]]:
    position = 0
    while position < len(pattern):
        if (piece := _PIECE.match(pattern, position)) is None:
            raise UnsupportedError(f"{pattern[position : position + 3]!r} in a regular expression")
        yield piece.lastgroup or "", piece[0]
        position = piece.end()


def _member(found: re.Match[str]) -> str:
    if found[0].startswith("[:") and found[0] not in _CLASSES:
        raise UnsupportedError(f"the class {found[0]}")
    return _CLASSES.get(found[0], found[0])


def regex(pattern: str) -> str:
    """Translate a pattern for RE2. The result finds a match if PostgreSQL does, but see `matched_regex`."""
    flags = "(?si)" if pattern.startswith("(?i)") else "(?s)"
    pieces = []
    for kind, text in _pieces(pattern.removeprefix("(?i)")):
        if kind == "set":
            pieces.append(f"[{_IN_BRACKETS.sub(_member, text[1:-1])}]")
        elif text.lower() in _CLASSES:
            pieces.append(f"[{'^' * text.isupper()}{_CLASSES[text.lower()]}]")
        else:
            pieces.append(text)
    return flags + "".join(pieces)


def matched_regex(pattern: str, *, repeats: bool) -> str:
    """For a function that uses the matched text. PostgreSQL takes the longest match and RE2 the first, so
    the pattern must leave no such choice. If the search `repeats`, they also skip empty matches differently.
    """
    pieces = list(_pieces(pattern.removeprefix("(?i)")))
    pairs = list(zip(pieces, [*pieces[1:], ("", "")], strict=False))
    for (kind, text), (next_kind, _) in pairs:
        if (
            text == "|"
            or (text == ")" and next_kind == "count")
            or (kind == "count" and text[1:][-1:] == "?")
        ):
            raise UnsupportedError(
                "a pattern with |, a repeated group or a lazy quantifier in this function",
                "use regexp_extract",
            )
    optional = ("*", "?", "{0")
    if repeats and all(
        after.startswith(optional) for (kind, _), (_, after) in pairs if kind in ("set", "atom")
    ):
        raise UnsupportedError("a repeated search for a pattern that matches the empty text")
    return regex(pattern)


def has_group(pattern: str) -> bool:
    return ("mark", "(") in _pieces(pattern.removeprefix("(?i)"))


def similar(pattern: str) -> str:
    """A SIMILAR TO pattern, for RE2."""
    meanings = {"%": ".*", "_": ".", ".": r"\.", "^": r"\^", "$": r"\$", "(": "(?:"}
    if '\\"' in pattern or "(?" in pattern:
        raise UnsupportedError('\\" or (? in a SIMILAR TO pattern')
    return regex("".join(meanings.get(text, text) for _, text in _pieces(pattern)))


def replacement(text: str) -> str:
    if not re.fullmatch(r"(?:[^\\]|\\[1-9&\\])*", text):
        raise UnsupportedError("this backslash in a replacement")
    return re.sub(r"\\(.)", lambda found: r"\0" if found[1] == "&" else found[0], text)


_NAMES: Final = {"Month": "%B", "Mon": "%b", "Day": "%A", "Dy": "%a"}
_NUMBERS: Final = {
    "YYYY": ("year(t)", 4), "YY": ("year(t) % 100", 2), "IYYY": ("isoyear(t)", 4), "Q": ("quarter(t)", 1),
    "MM": ("month(t)", 2), "IW": ("week(t)", 2), "DDD": ("dayofyear(t)", 3), "DD": ("day(t)", 2),
    "ID": ("isodow(t)", 1), "D": ("dayofweek(t) + 1", 1), "HH24": ("hour(t)", 2), "MI": ("minute(t)", 2),
    "HH12": ("(hour(t) + 11) % 12 + 1", 2), "HH": ("(hour(t) + 11) % 12 + 1", 2), "SS": ("second(t)", 2),
    "MS": ("millisecond(t) % 1000", 3), "US": ("microsecond(t) % 1000000", 6),
}  # fmt: skip
_FIELD: Final = re.compile(
    r"""(?P<trims>FM)?(?!SSSS|ssss|[Yy],|[Ii][Dd]{3}|[Yy]{3}(?![Yy]))
    (?P<name>[Mm]onth|MONTH|[Mm]on|MON|[Dd]ay|DAY|[Dd]y|DY|[AP]M|[ap]m|"""
    + "|".join(sorted([*_NUMBERS, *map(str.lower, _NUMBERS)], key=len, reverse=True))
    + r""")|"(?P<quoted>[^"\\]*)"|(?P<plain>[-\ /:.,;_+()\d]|Z)|(?P<other>.)""",
    re.VERBOSE | re.DOTALL,
)


def time_format(text: str) -> str:
    """A template that formats the timestamp `a`."""
    parts = ["left(a::VARCHAR, 0)" if text else "NULL::VARCHAR"]
    for field in _FIELD.finditer(text):
        name = field["name"]
        if field["other"]:
            rest = text[field.start() :]
            raise UnsupportedError(
                f"the format {rest!r} of to_char", "put text in double quotes, or use strftime"
            )
        if name is None:
            parts.append(literal(field["plain"] or field["quoted"]))
        elif name.upper() in _NUMBERS:
            number, digits = _NUMBERS[name.upper()]
            width = 1 if field["trims"] and name.upper() not in ("MS", "US") else digits
            parts.append(f"printf('%0{width}d', {number.replace('(t)', '(a)')})")
        else:
            word = f"strftime(a, '{_NAMES.get(name.title(), '%p')}')"
            word = f"upper({word})" if name.isupper() else f"lower({word})" if name.islower() else word
            is_padded = name.title() in ("Month", "Day") and not field["trims"]
            parts.append(f"rpad({word}, 9, ' ')" if is_padded else word)
    return " || ".join(parts)


_NUMBER_FORMAT: Final = re.compile(r"(FM)?([09](?:,?[09])*)(?:\.([09]+))?")


def format_number(number: str, text: str) -> str:
    """`to_char` of a number, which is given as text."""
    if (found := _NUMBER_FORMAT.fullmatch(text)) is None:
        raise UnsupportedError(f"the format {text!r} of to_char", "use FM, 9, 0, commas and a point")
    trims, whole, fraction = found[1], found[2], found[3] or ""
    context = Context(prec=len(number) + len(text) + 310, rounding=ROUND_HALF_UP)
    value = context.quantize(Decimal(number), Decimal(1).scaleb(-len(fraction)))
    before, _, after = f"{value.copy_abs():f}".partition(".")
    if len(before) > len(whole.replace(",", "")):
        raise UnsupportedError(f"a number that is too large for the format {text!r}")
    zeros = len(whole.replace(",", "").lstrip("9"))
    digits = list(("" if before == "0" and fraction else before).zfill(zeros))
    shown = "".join((mark if mark == "," else digits.pop()) if digits else "" for mark in reversed(whole))[
        ::-1
    ]
    if trims:
        after = after.rstrip("0").ljust(len(fraction.rstrip("9")), "0")
        shown = shown or ("" if after else "0")
    shown = (("-" if value < 0 else "") + shown).rjust(0 if trims else len(whole) + 1)
    return f"{shown}.{after}" if fraction else shown
