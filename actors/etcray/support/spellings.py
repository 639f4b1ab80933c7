"""Reads the lists, paths and key prefixes that people type. All functions raise OptionsError.

Almost any text is a valid path or prefix, so a mistake would name another one without an error. Text that
looks like a pattern, a variable or several values is therefore refused, with a spelling for each meaning.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Final

from etcray.errors import OptionsError

OFF_WORDS: Final = ("off", "false", "no")
"""Tools that read and write YAML 1.1, such as Helm and Ansible, turn `off` into `false`."""
SWITCH_WORDS: Final = (*OFF_WORDS, "on", "true", "yes", "none", "null", "nil", "never", "enabled", "disabled")
"""These words are taken as switches, and never as the name of a file, a host or a prefix."""

_QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d"
_NAME: Final = re.compile(rf"[^\s,;{_QUOTES}]+")
_ESCAPE: Final = re.compile(rb"\\x([0-9a-fA-F]{2})")
_SWITCH: Final = f"(?i:{'|'.join(SWITCH_WORDS)})"
_DOUBTFUL_IN_PREFIX: Final = re.compile(
    rf"[,;|*?\[\]{{}}$\\\uff0c\u2026{_QUOTES}]|^[-^]|%$|(?<=\.\.)\.$|(?<!\w) | (?!\w)"
    rf"|^(?={_SWITCH}$).|=(?={_SWITCH}$)"
)
_OFTEN_LITERAL: Final = re.compile(r"\[[\w.:-]*\]|\{[\w.:-]*\}|\$(?![{(])|\|(?=\w|$)|^-(?=\w)")
"""Doubtful text that real keys have too, as in `/tenants/[acme]/` or `$SYS/`. It gets a warning instead."""
_DOUBTFUL_PATHS: Final = {
    r"^\s|\s$": "begins or ends with white space: remove that",
    f"^[{_QUOTES}]": "begins with a quote: remove the quotes",
    r"\$[{(]|^\$\w|/\$[A-Z]": "has a variable, which is not expanded here: write its value",
    r"(?i)^(s3|gs|gcs|abfss?)(:[^/]|//)": "is not a URL: write one as in s3://BUCKET/PATH",
}


def as_text(value: object, separator: str = "", *, has_pairs: bool = False) -> str:
    """A value from Python or YAML, as it would be written after a flag. A collection needs a `separator`,
    and a mapping also `has_pairs`."""
    if isinstance(value, str | bytes | os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}s"
    if value is None:
        raise OptionsError("an item is empty: remove it, or put it in quotes if it begins with #")
    if isinstance(value, Mapping):
        for key, item in value.items():
            if item is None or not (has_pairs or str(item).lower() in OFF_WORDS):
                text = f"{as_text(key)}:{'' if item is None else ' ...'}"
                raise OptionsError(f"{text} is read as a mapping: put it in quotes, as in '{text}'")
        value = [f"{as_text(key)}={as_text(item)}" for key, item in value.items()]
    if not isinstance(value, Iterable):
        return str(value)
    items = [as_text(item, separator, has_pairs=has_pairs) for item in value]
    if len(items) > 1 and not separator:
        raise OptionsError(f"give one value, not a list of {len(items)}")
    return separator.join(items)


def split_items(text: str) -> list[str]:
    """Splits at commas and line ends, and drops the white space around items."""
    return [item.strip() for item in re.split(r",\s*|\n\s*", text.strip())]


def parse_names(text: str) -> str:
    """Hosts, URLs or other names, separated by commas alone."""
    given = ",".join(filter(None, split_items(text)))
    bare = given if re.fullmatch(r"\[[0-9a-fA-F]*:.*", given) else re.sub(r"^\[(.*)\]$", r"\1", given)
    if ",".join(_NAME.findall(bare)) == given:
        return given
    problem = "separate the items by commas, without quotes or brackets"
    # Neither the words of a comment nor the dash of a YAML item may become a name.
    names = [name for name in _NAME.findall(re.sub(r"(^|\s)#[^,]*", "", bare)) if name != "-"]
    if not names or any(name.lower() in SWITCH_WORDS or not re.search(r"\w", name) for name in names):
        raise OptionsError(problem)
    raise OptionsError(f"{problem}: write '{','.join(names)}'")


def parse_path(text: str) -> str:
    """A path that exists is always accepted. Errors omit the text, because a URL may have credentials."""
    for pattern, problem in _DOUBTFUL_PATHS.items():
        if re.search(pattern, text) and not os.path.exists(text):
            raise OptionsError(f"the path {problem}. If that is its real name, create it first")
    return text


def show_prefix(prefix: str) -> str:
    """The spelling that `parse_prefix` reads as exactly this prefix."""

    def escape(text: str) -> str:
        return "".join(f"\\x{byte:02x}" for byte in text.encode())

    shown = _DOUBTFUL_IN_PREFIX.sub(lambda found: escape(found[0]), prefix)
    if not prefix.startswith("/"):  # `/my keys/` is one prefix, but `keys tokens` may be two
        shown = shown.replace(" ", escape(" "))
    return "".join(letter if letter.isprintable() else escape(letter) for letter in shown)


def parse_prefix(text: str, *, is_new: bool = True, is_item: Callable[[str], bool] = bool) -> str:
    """Parse a key prefix, in which \\xNN is a byte. Only a prefix that `is_new` is checked for likely
    mistakes, so that a stored mistake can be removed by typing it again. The advice splits the text only
    if each part before the last `is_item` of the option's list."""
    try:
        prefix = _ESCAPE.sub(lambda found: bytes([int(found[1], 16)]), text.encode()).decode()
    except UnicodeError:
        prefix = ""
    if not prefix:
        raise OptionsError(f"{text!r} is not a prefix in UTF-8, such as /secrets/")
    if is_new and _is_mistake(text):
        parts = _probably_meant(text)
        meant = ",".join(parts) if all(map(is_item, parts[:-1])) else ""
        advice = f"write '{meant}'" if meant else "give the keys' beginning, such as /secrets/"
        raise OptionsError(
            f"prefixes are plain text, separated by commas, so instead of {text!r}, {advice}. If keys do "
            f"begin with exactly that, write '{show_prefix(prefix)}'"
        )
    return prefix


def _is_mistake(text: str) -> bool:
    rest = _OFTEN_LITERAL.sub("_", _ESCAPE.sub(b"_", text.encode()).decode())
    return show_prefix(rest) != rest


def _probably_meant(text: str) -> list[str]:
    """The prefixes of a mistyped list or pattern, or none if they are not certain. A redaction cannot be
    undone, so no prefix is cut anywhere but at its final wildcard."""
    parts = re.split(r"[\s;\uff0c]+|\|(?=\W)", re.sub(r"\s#.*", "", text))
    parts = [re.sub(rf"^[-^\[{_QUOTES}]+(?=/)|^[\^{_QUOTES}]|[{_QUOTES}]$", "", part) for part in parts]
    parts = [part if "[" in part else part.removesuffix("]") for part in parts]
    parts = [re.sub(r"((?<=/)\.)?\*+$|%$|\.\.\.$", "", part) for part in parts]
    if text.startswith("^"):  # a regular expression, in which the dot belongs to the wildcard
        parts = [part.removesuffix(".") for part in parts]
    are_alike = len({part.startswith("/") for part in parts}) == 1
    return parts if are_alike and all(part.strip("-/") and not _is_mistake(part) for part in parts) else []
