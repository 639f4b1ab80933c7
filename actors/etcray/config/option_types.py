"""The building blocks of `option_table`: types, which parse, merge and print values, and `Option` rows.

Every source gives its values to `Type.read`, which also accepts its own results. Stored values are not read.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from etcray.config.tuning_options import parse_numbers
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_UPKEEP, CatchUp, Transport
from etcray.support import spellings
from etcray.support.quantities import (
    NUMBER_MAX,
    OFF,
    parse_bytes,
    parse_count,
    parse_duration,
    parse_seconds,
    show_bytes,
    show_duration,
    show_seconds,
)
from etcray.support.spellings import OFF_WORDS, parse_prefix, show_prefix, split_items
from etcray_storage.protocol.limits import MIB

AUTO: Final = "auto"
"""Resets a stored option whose default depends on the Ray cluster."""
ROW: Final = "option"
"""The key of an `Option` in the metadata of its dataclass field."""
ANY_NODE: Final = "any"
QUOTA_BYTES_MIN: Final = 16 * MIB
"""Leaves space for the files of an empty store."""
PREFIX_QUOTAS_MAX: Final = 32
"""The number of prefix quotas is limited because each put is checked against all of them."""
REDACTED_PREFIXES_MAX: Final = 64
RETENTION_PREFIXES_MAX: Final = 32
FOREVER: Final = "forever"

_BOOLEANS: Final = dict.fromkeys(("true", "t", "yes", "on", "1"), True) | dict.fromkeys(
    ("false", "f", "no", "off", "0"), False
)


@dataclass(frozen=True)
class Type:
    """Describes how an option's values are parsed, merged and printed."""

    metavar: str | None
    parse: Callable[[Any], Any]
    """Parses a string, or a list of strings if the option is repeated. Raises OptionsError."""
    show: Callable[[Any], str] = str
    python: tuple[type, ...] = ()
    """Values of these types need no parsing."""
    reset: str = ""
    """The word that removes a stored value."""
    is_repeated: bool = False
    merge: Callable[[Any, Any], Any] = lambda stored, given: given
    """Computes the value to store from the stored and the given one. Raises OptionsError."""
    off: str = ""
    """The text that `off` and `false` stand for, if `reset` is not `off` itself."""
    separator: str = ""
    """Joins the items of a list. Without one, lists are refused."""
    has_pairs: bool = False
    """A mapping stands for items of the form KEY=VALUE."""
    is_free_text: bool = False
    """`parse` would take a word such as `true` or `none` for a name, so those are refused."""

    def text(self, value: object) -> str:
        """Raises OptionsError."""
        return spellings.as_text(value, "," if self.is_repeated else self.separator, has_pairs=self.has_pairs)

    def read(self, value: object) -> Any:
        """Raises OptionsError."""
        if type(value) is int and abs(value) > NUMBER_MAX and self is not CLUSTER_ID:
            raise OptionsError(f"must be at most {NUMBER_MAX}")
        if isinstance(value, self.python) and (bool in self.python or not isinstance(value, bool)):
            return value
        text = f"{value:x}" if type(value) is int and self is CLUSTER_ID else self.text(value)
        word, off = text.strip().lower(), OFF if self.reset == OFF else self.off
        if off and word in OFF_WORDS:
            text = word = off
        elif word in spellings.SWITCH_WORDS and (off or self.is_free_text):
            other = f", or {off or self.reset}" if off or self.reset else ", or left out"
            raise OptionsError(f"must be {self.metavar}{other}, not {text!r}")
        if self.is_repeated:
            return self.parse(split_items(text) if value or text or value == "" else [])
        return word if word and word in (self.reset, off) and word.isalpha() else self.parse(text)


def _boolean(text: str) -> bool:
    if (value := _BOOLEANS.get(text.strip().lower())) is None:
        raise OptionsError(f"{text!r} is not true or false")
    return value


def _signed(parse: Callable[[str], int]) -> Callable[[str], int]:
    return lambda text: -parse(text.strip()[1:]) if re.fullmatch(r"-\d+", text.strip()) else parse(text)


_integer: Final = _signed(parse_count)


def _time_in(unit: str, per_second: int) -> Type:
    """A whole number of this unit, as in etcd, or a duration."""

    def parse(text: str) -> int:
        has_unit = text.strip()[-1:].isalpha()
        return parse_count(str(round(parse_duration(text) * per_second, 6)) if has_unit else text)

    return Type(unit, _signed(parse), python=(int,))


def _ports(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d{1,5})(?:\s*[-,]\s*(\d{1,5}))?", text.strip())
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
    if not 0 < first <= last <= 65535:
        raise OptionsError(f"{text!r} is not a range of ports, such as 2380-2389")
    return first, last


def _cluster_id(text: str) -> str:
    if not re.fullmatch(r"(0x)?[0-9a-fA-F]{1,16}", text.strip()):
        raise OptionsError(f"{text!r} is not a cluster ID, which has up to 16 hexadecimal digits")
    return f"{int(text, 16):x}"


def _merge_quota(_stored: int, given: int | str) -> int:
    """As in etcd, 0 is the default quota, and a negative value disables it."""
    if isinstance(given, str) or given < 0:
        return 0
    if 0 < given < QUOTA_BYTES_MIN:
        raise OptionsError(f"--quota-backend-bytes must be at least {QUOTA_BYTES_MIN // MIB}M, or off")
    return given or DEFAULT_UPKEEP.quota_bytes


class _ByPrefix(NamedTuple):
    """An option whose items are prefixes, each with a value unless `parse` is None."""

    most: int
    what: str
    """What these prefixes have."""
    parse: Callable[[str], int | None] | None = None
    """It returns 0 for a value that is too low."""
    form: str = ""

    def merged(self, stored: Iterable[tuple[str, int | None]], given: Iterable[str]) -> dict[str, int | None]:
        """Adds prefixes to the stored ones, so that redacting a new prefix never exposes an old one.
        PREFIX=off removes one, and `off` all. Raises OptionsError."""
        found = dict(stored)
        for item in (item for text in given for item in split_items(text)):
            prefix, _, text = map(str.strip, item.rpartition("="))
            if item.lower() == OFF:
                found.clear()
            elif prefix and text.lower() in OFF_WORDS:
                found.pop(parse_prefix(prefix, is_new=False), None)
            elif self.parse is None:
                found[parse_prefix(item)] = None
            elif prefix and (value := self.parse(text)) != 0:
                found[parse_prefix(prefix, is_item=self._is_item)] = value
            else:
                raise OptionsError(f"must be {self.form}, not {item!r}")
        if len(found) > self.most:
            raise OptionsError(f"at most {self.most} prefixes may have {self.what}, not {len(found)}")
        return dict(sorted(found.items()))

    def _is_item(self, item: str) -> bool:
        try:
            return bool(self.merged((), [item]))
        except OptionsError:
            return False


def _age(text: str) -> int | None:
    return None if text.lower() == FOREVER else _limited_age(text, FOREVER)


def _limited_age(text: str, unlimited: str = OFF) -> int:
    try:
        return parse_seconds(text)
    except OptionsError as error:
        raise OptionsError(f"{error}. If you want no limit, write {unlimited}") from error


def show_age(seconds: int | None) -> str:
    return FOREVER if seconds is None else show_seconds(seconds)


_REDACTED: Final = _ByPrefix(REDACTED_PREFIXES_MAX, "no values")
_QUOTAS: Final = _ByPrefix(
    PREFIX_QUOTAS_MAX, "a quota", parse_bytes, "PREFIX=SIZE above 0, such as /a/=500M,/b/=off"
)
_AGES: Final = _ByPrefix(
    RETENTION_PREFIXES_MAX, "a retention", _age, f"PREFIX=AGE above 0, such as /a/=1d,/b/={FOREVER},/c/=off"
)


def _prefixes(
    metavar: str, merge: Callable[[Any, Any], Any], show: Callable[[Any], str], **more: Any
) -> Type:
    """The items stay text until they are merged, because they are changes to the stored prefixes."""

    def parse(items: Sequence[str]) -> tuple[str, ...]:
        merge((), items)
        return tuple(items)

    return Type(
        metavar,
        parse,
        lambda items: ",".join(map(show, items)),
        is_repeated=True,
        merge=merge,
        off=OFF,
        **more,
    )


def _absolute(text: str) -> str:
    return text and os.path.abspath(os.path.expanduser(spellings.parse_path(text)))


def _auth_token(stored: str, setting: str) -> str:
    """Makes the key paths absolute: every machine with a gateway reads the same path."""
    parts = []
    for part in split_items(setting):
        name, equals, value = map(str.strip, part.partition("="))
        if name == "ttl" and "M" in value:  # the gateways would read 6M as minutes
            parse_duration(value)
        parts.append(name + equals + (_absolute(value) if name in ("pub-key", "priv-key") else value))
    return ",".join(parts) or stored


def unless_empty(stored: str, given: str) -> str:
    return given or stored


def choice(words: Iterable[str], off: str = "", **aliases: str) -> Type:
    """The type of an option whose value is one of these words, in upper or lower case. If `off` is given, the
    empty string is accepted too."""
    known = {word.lower(): word for word in words}

    def parse(text: str) -> str:
        if (word := (known | aliases).get(text.strip().lower(), "")) or (off and not text):
            return word
        raise OptionsError(f"must be {' or '.join(known.values())}, not {text!r}")

    return Type(f"[{'|'.join(known.values())}]", parse, off=off)


def text(metavar: str, reset: str = "", **more: Any) -> Type:
    """A path if `metavar` is FILE or DIR, a list if it ends with `,...`, and otherwise one name."""
    is_list, is_path = metavar.endswith(",..."), metavar in ("FILE", "DIR")
    parse = spellings.parse_names if is_list else spellings.parse_path if is_path else str.strip
    return Type(metavar, parse, reset=reset, separator="," if is_list else "", is_free_text=True, **more)


def integer(metavar: str = "N", reset: str = "") -> Type:
    return Type(metavar, _integer, python=(int,), reset=reset)


SWITCH: Final = Type(None, _boolean, lambda value: str(value).lower(), (bool,))
PATH: Final = Type("FILE", _absolute, reset=OFF, merge=unless_empty)
SECONDS: Final = Type("DURATION", parse_duration, show_duration)
"""A Go duration, or a number of seconds."""
SECONDS_OR_NEVER: Final = Type("DURATION", parse_duration, show_duration, off="0")
WHOLE_SECONDS: Final = _time_in("SECONDS", 1)
MILLISECONDS: Final = _time_in("MILLISECONDS", 1000)
INTERVAL: Final = Type("DURATION", parse_seconds, show_seconds, (int,))
SIZE: Final = Type("BYTES", parse_bytes, show_bytes)
AGE_LIMIT: Final = Type("DURATION", _limited_age, show_seconds, (int,), OFF)
COUNT_LIMIT: Final = Type("N", parse_count, str, (int,), OFF)
SIZE_LIMIT: Final = Type("BYTES", parse_bytes, show_bytes, (int,), OFF)
QUOTA: Final = Type(
    "BYTES", _signed(parse_bytes), lambda n: show_bytes(n) if n else OFF, (int,), OFF, merge=_merge_quota
)
PORTS: Final = Type("FIRST-LAST", _ports, lambda ports: f"{ports[0]}-{ports[1]}", reset=OFF, separator="-")
NUMBERS: Final = Type("NAME=VALUE", parse_numbers, is_repeated=True, has_pairs=True)
PREFIXES: Final = _prefixes(
    "PREFIX", lambda old, given: tuple(_REDACTED.merged(((one, None) for one in old), given)), show_prefix
)
DROPPED_PREFIXES: Final = _prefixes(
    "PREFIX", lambda stored, given: PREFIXES.merge((), given) if given else stored, show_prefix
)
PREFIX_SIZES: Final = _prefixes(
    "PREFIX=SIZE",
    lambda stored, given: tuple(_QUOTAS.merged(stored, given).items()),
    lambda quota: f"{show_prefix(quota[0])}={show_bytes(quota[1])}",
    has_pairs=True,
)
PREFIX_AGES: Final = _prefixes(
    "PREFIX=AGE",
    lambda stored, given: tuple(_AGES.merged(stored, given).items()),
    lambda rule: f"{show_prefix(rule[0])}={show_age(rule[1])}",
    has_pairs=True,
)
NODES: Final = text(
    "NODE,...",
    show=lambda words: ",".join(words) or ANY_NODE,
    merge=lambda _, given: tuple(word for word in given.split(",") if word.lower() not in ("", ANY_NODE)),
    off=ANY_NODE,
    has_pairs=True,
)
CLUSTER_ID: Final = Type("ID", _cluster_id)
TRANSPORT: Final = choice((Transport.RAY, Transport.DIRECT), calls=Transport.RAY, streams=Transport.DIRECT)
CATCH_UP: Final = choice(CatchUp)
AUTH_TOKEN: Final = Type("simple|jwt,...", str, merge=_auth_token, off=OFF, separator=",", has_pairs=True)


@dataclass(frozen=True, kw_only=True)
class Option:
    type: Type
    help: str
    default: str = ""
    """The default as the user would write it. With a `setting`, it is taken from the spec."""
    name: str = ""
    """The flag without its dashes; by default the name of the field."""
    path: tuple[str, ...] = ()
    """The attribute path in `LaunchOptions`, such as `("backups", "keep")`. Filled in by the table."""
    etcd: str | bool = False
    """etcd's name for the option, or True if the name is the same."""
    setting: str = ""
    """The field of `ClusterSpec` that stores the value, such as `client_api.max_txn_ops`."""
    stored: bool = False
    """Later starts keep the value. Options that depend on each other have no `setting`: `options.merged`
    stores them together, and `settings` prints them."""
    changeable: bool = False
    """Whether `etcray config set` can change the option in a running cluster."""
    within: tuple[float, float] | None = None
    """The lowest and the highest value."""
    if_too_low: str = ""
    """The remedy for a value below `within`."""
    listed_after: str = ""
    """The option after which the help lists this one. By default, options are listed in field order."""

    @property
    def keyword(self) -> str:
        """The option's keyword in `Cluster.launch`."""
        return self.name.replace("-", "_")

    @property
    def full_help(self) -> str:
        default = self.default and f"as stored, or {self.default}" if self.stored else self.default
        return f"{self.help} Default: {default}." if default else self.help

    def read(self, value: object) -> Any:
        """Parses the flag's text or a Python value. Raises OptionsError."""
        try:
            return self.type.read(value)
        except OptionsError as error:
            message = str(error)
            flag = f"--{self.name} " if message.startswith("must ") else f"--{self.name}: "
            raise OptionsError(message if message[:2] == "--" else flag + message) from error

    def check(self, value: Any) -> None:
        """Raises OptionsError if a value is out of range."""
        if self.within is None or value in (None, self.type.reset):
            return
        if not self.within[0] <= value <= self.within[1]:
            least, most = map(self.type.show, self.within)
            allowed = least if least == most else f"from {least} to {most}"
            advice = f". {self.if_too_low}" if self.if_too_low and value < self.within[0] else ""
            raise OptionsError(f"--{self.name} must be {allowed}, not {value}{advice}")

    def show(self, value: Any) -> str:
        """Formats a value of its `setting` as the user would write it."""
        return self.type.reset if value in (None, "") else self.type.show(value)


def option(type: Type, help: str, default: object = "", *, unset: Any = None, **columns: Any) -> Any:
    """A dataclass field that is an option. `unset` is its value if the user leaves it out; see `Option`."""
    columns.setdefault("stored", "setting" in columns or "changeable" in columns)
    row = {ROW: Option(type=type, help=help, default=str(default or unset or ""), **columns)}
    if isinstance(unset, dict):
        return field(default_factory=unset.copy, metadata=row)
    return field(default=unset, metadata=row)
