"""The building blocks of `option_table`: types, which parse, merge and print values, and `Option` rows."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from etcray.config.tuning_options import parse_numbers
from etcray.errors import OptionsError
from etcray.protocol.spec import DEFAULT_UPKEEP, CatchUp, Transport
from etcray.support.quantities import (
    OFF,
    parse_bytes,
    parse_count,
    parse_duration,
    parse_seconds,
    show_bytes,
    show_duration,
    show_seconds,
)
from etcray_storage.limits import MIB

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

_TRANSPORT_ALIASES: Final = {"calls": "ray", "streams": "direct"}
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

    def read(self, value: object) -> Any:
        """Raises OptionsError."""
        if isinstance(value, self.python) and (bool in self.python or not isinstance(value, bool)):
            return value
        if self.is_repeated:
            return self.parse(list(map(str, value)) if isinstance(value, list | tuple) else [str(value)])
        text = ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
        return self.reset if self.reset and text.strip().lower() == self.reset else self.parse(text)


def _boolean(text: str) -> bool:
    if (value := _BOOLEANS.get(text.strip().lower())) is None:
        raise OptionsError(f"{text!r} is not true or false")
    return value


def _integer(text: str) -> int:
    return -parse_count(text[1:]) if re.fullmatch(r"-\d+", text) else parse_count(text)


def _quota(text: str) -> int:
    return int(text) if re.fullmatch(r"-\d+", text) else parse_bytes(text)


def _ports(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)(?:[-,](\d+))?", text.strip())
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
    if not 0 < first <= last <= 65535:
        raise OptionsError(f"{text!r} is not a range of ports, such as 2380-2389")
    return first, last


def _cluster_id(text: str) -> str:
    if not re.fullmatch(r"[0-9a-fA-F]{1,16}", text.strip()):
        raise OptionsError(f"{text!r} is not a cluster ID, which has up to 16 hexadecimal digits")
    return f"{int(text, 16):x}"


def _merge_quota(_stored: int, given: int | str) -> int:
    """As in etcd, 0 is the default quota, and a negative value disables it."""
    if isinstance(given, str) or given < 0:
        return 0
    if 0 < given < QUOTA_BYTES_MIN:
        raise OptionsError(f"--quota-backend-bytes must be at least {QUOTA_BYTES_MIN // MIB}M, or off")
    return given or DEFAULT_UPKEEP.quota_bytes


def _prefix_quotas(stored: tuple[tuple[str, int], ...], given: Sequence[str]) -> tuple[tuple[str, int], ...]:
    """Updates the quotas that are named as PREFIX=SIZE. PREFIX=off removes one, and `off` all."""
    quotas = dict(stored)
    for one in given:
        if one == OFF:
            quotas.clear()
            continue
        prefix, equals, size = one.rpartition("=")
        if not equals or not prefix:
            raise OptionsError(f"--quota-prefix must be PREFIX=SIZE, such as /jobs/=500M, not {one!r}")
        quotas.pop(prefix, None)
        if size != OFF:
            quotas[prefix] = parse_bytes(size)
            if not quotas[prefix]:
                raise OptionsError(f"--quota-prefix {one} would reject every put: use a size above 0, or off")
    if len(quotas) > PREFIX_QUOTAS_MAX:
        raise OptionsError(
            f"--quota-prefix: at most {PREFIX_QUOTAS_MAX} prefixes may have a quota, not {len(quotas)}"
        )
    return tuple(sorted(quotas.items()))


def _redacted(stored: tuple[str, ...], given: Sequence[str]) -> tuple[str, ...]:
    """Adds the given prefixes to the stored ones, so that redacting a new prefix never exposes an old one.
    Raises OptionsError."""
    prefixes = set(stored)
    for word in (word for words in given for word in words.split(",")):
        if word == OFF:
            prefixes.clear()
        elif word.endswith(f"={OFF}"):
            prefixes.discard(word.removesuffix(f"={OFF}"))
        elif not word or word != word.encode(errors="replace").decode():
            raise OptionsError(f"--history-redact needs a prefix in UTF-8, such as /secrets/, not {word!r}")
        else:
            prefixes.add(word)
    if len(prefixes) > REDACTED_PREFIXES_MAX:
        raise OptionsError(f"--history-redact: at most {REDACTED_PREFIXES_MAX} prefixes, not {len(prefixes)}")
    return tuple(sorted(prefixes))


def _dropped(given: Sequence[str]) -> tuple[str, ...]:
    prefixes = {word for words in given for word in words.split(",")}
    for word in prefixes:
        if not word or word != word.encode(errors="replace").decode():
            raise OptionsError(f"{word!r} is not a prefix in UTF-8, such as /registry/secrets/")
    if len(prefixes) > REDACTED_PREFIXES_MAX:
        raise OptionsError(f"at most {REDACTED_PREFIXES_MAX} prefixes, not {len(prefixes)}")
    return tuple(sorted(prefixes))


def _with_absolute_paths(setting: str) -> str:
    """Makes the key paths in `--auth-token` absolute: every machine with a gateway reads the same path."""
    parts = []
    for part in setting.split(","):
        name, equals, value = part.partition("=")
        is_file = name in ("pub-key", "priv-key") and bool(value)
        parts.append(name + equals + (os.path.abspath(os.path.expanduser(value)) if is_file else value))
    return ",".join(parts)


def _nodes(_stored: tuple[str, ...], given: str) -> tuple[str, ...]:
    return tuple(word for word in map(str.strip, given.split(",")) if word and word != ANY_NODE)


def _transport(_stored: Transport, given: str) -> Transport:
    try:
        return Transport(_TRANSPORT_ALIASES.get(given, given))
    except ValueError:
        raise OptionsError(f"--transport must be ray or direct, not {given!r}") from None


def _catch_up(text: str) -> CatchUp:
    try:
        return CatchUp(text)
    except ValueError:
        raise OptionsError(f"{text!r} is not one of {', '.join(CatchUp)}") from None


def nonempty_text(metavar: str) -> Type:
    """A string type for which an empty string keeps the stored value."""
    return Type(metavar, str, merge=lambda stored, given: given or stored)


def text(metavar: str, reset: str = "") -> Type:
    return Type(metavar, str, reset=reset)


def integer(metavar: str = "N", reset: str = "") -> Type:
    return Type(metavar, _integer, python=(int,), reset=reset)


SWITCH: Final = Type(None, _boolean, lambda value: str(value).lower(), (bool,))
PATH: Final = Type("FILE", os.path.abspath, reset=OFF)
SECONDS: Final = Type("DURATION", parse_duration, show_duration)
"""A Go duration, or a number of seconds."""
INTERVAL: Final = Type("DURATION", parse_seconds, show_seconds, (int,))
SIZE: Final = Type("BYTES", parse_bytes, show_bytes, (int,))
AGE_LIMIT: Final = Type("DURATION", parse_seconds, show_seconds, (int,), OFF)
COUNT_LIMIT: Final = Type("N", parse_count, str, (int,), OFF)
SIZE_LIMIT: Final = Type("BYTES", parse_bytes, show_bytes, (int,), OFF)
QUOTA: Final = Type(
    "BYTES", _quota, lambda size: show_bytes(size) if size else OFF, (int,), OFF, merge=_merge_quota
)
PORTS: Final = Type("FIRST-LAST", _ports, lambda ports: f"{ports[0]}-{ports[1]}", reset=OFF)
NUMBERS: Final = Type("NAME=VALUE", parse_numbers, python=(Mapping,), is_repeated=True)
PREFIXES: Final = Type("PREFIX", tuple, ",".join, is_repeated=True, merge=_redacted)
DROPPED_PREFIXES: Final = Type(
    "PREFIX", _dropped, ",".join, is_repeated=True, merge=lambda stored, given: given or stored
)
PREFIX_SIZES: Final = Type(
    "PREFIX=SIZE",
    tuple,
    lambda quotas: ",".join(f"{prefix}={show_bytes(size)}" for prefix, size in quotas),
    is_repeated=True,
    merge=_prefix_quotas,
)
NODES: Final = Type("NODE,...", str, lambda words: ",".join(words) or ANY_NODE, merge=_nodes)
CLUSTER_ID: Final = Type("ID", _cluster_id)
TRANSPORT: Final = Type("[ray|direct]", str, merge=_transport)
CATCH_UP: Final = Type(f"[{'|'.join(CatchUp)}]", _catch_up)
AUTH_TOKEN: Final = Type(
    "simple|jwt,...", str, merge=lambda stored, given: _with_absolute_paths(given) or stored
)


@dataclass(frozen=True, kw_only=True)
class Option:
    """One option of `etcray up`."""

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
    hidden: bool = False
    listed_after: str = ""
    """The option that it follows in the help, if not that of the field before it."""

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
            raise OptionsError(message if message[:2] == "--" else f"--{self.name}: {message}") from error

    def check(self, value: Any) -> None:
        """Raises OptionsError if a value is out of range."""
        if self.within is None or value in (None, self.type.reset):
            return
        if not self.within[0] <= value <= self.within[1]:
            least, most = map(self.type.show, self.within)
            raise OptionsError(f"--{self.name} must be from {least} to {most}, not {value}")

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
