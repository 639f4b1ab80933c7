"""The sources of the options of `up`: the command line, the environment and the configuration file.

Precedence, highest first: a flag; ETCRAY_… and then ETCD_… in the environment; `--config-file`; the stored
value; the default. An empty variable or key counts as left out. Every value stays text until the option's
type reads it. `etcd_flags` decides about the flags of etcd that are not options here.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

from typer.core import TyperCommand

from etcray.config import etcd_flags
from etcray.config.etcd_flags import EXPERIMENTAL
from etcray.config.option_table import OPTIONS
from etcray.config.option_types import SWITCH
from etcray.errors import OptionsError
from etcray.support.documents import DocumentError, read_yaml
from etcray.support.spellings import SWITCH_WORDS
from etcray.support.terminal import say

CONFIG_FILE: Final = "config-file"
CLIENT_SECTION: Final = "client-transport-security"
"""A section of the configuration file whose keys are flags."""
PREFIXES: Final = ("ETCRAY_", "ETCD_")
WORDS: Final = "etcray.up"
"""The key in Typer's `context.meta` for the arguments that start the same cluster in the foreground."""
AROUND: Final = "etcray.settings"
"""The key in `context.meta` for the `Setting` of each option that Typer did not get as a flag."""

ALIASES: Final = {row.etcd: row.name for row in OPTIONS.values() if isinstance(row.etcd, str)}
NAMES: Final = (*ALIASES, *OPTIONS, *sorted(etcd_flags.KNOWN))


class Setting(NamedTuple):
    value: str
    source: str
    """A flag, a variable, or `file PATH`."""


class UpCommand(TyperCommand):
    """The `up` command, extended to read the environment, the configuration file and etcd's flags."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta[WORDS] = [word for word in args if word not in ("--detach", "--json")]
        own, flags = _split(args)
        given = dict(word[2:].partition("=")[::2] for word in own if word.startswith("--"))
        settings = _from_file(given.get(CONFIG_FILE) or _variable(CONFIG_FILE))
        for source in (*map(_from_environment, reversed(PREFIXES)), flags):
            settings |= _renamed(source)
        if "help" not in given:
            others = {name: setting for name, setting in settings.items() if name not in OPTIONS}
            _check_others(others, is_placed=not {"nodes", "address"}.isdisjoint([*given, *settings]))
        ctx.meta[AROUND] = settings = {name: one for name, one in settings.items() if name in OPTIONS}
        ctx.default_map = {OPTIONS[name].keyword: _parameter(name, one) for name, one in settings.items()}
        return super().parse_args(ctx, own)


def variable_of(name: str, prefix: str = PREFIXES[0]) -> str:
    return prefix + name.replace("-", "_").upper()


def _split(args: list[str]) -> tuple[list[str], dict[str, Setting]]:
    """Splits the arguments into those for Typer and the flags that are handled here. As in Go, a flag may
    have one dash or two."""
    own: list[str] = []
    flags: dict[str, Setting] = {}
    rest = iter(args)
    for flag, word in pairwise(args):
        if word.lower() in SWITCH_WORDS and (row := OPTIONS.get(flag[2:])) and row.type is SWITCH:
            raise OptionsError(f"a switch takes its value after an equals sign: write '{flag}={word}'")
    for word in rest:
        flag, equals, value = word.partition("=")
        name = flag.lstrip("-").removeprefix(EXPERIMENTAL)
        if not word.startswith("-") or name not in (*NAMES, CONFIG_FILE):
            own.append(word)
            continue
        row = OPTIONS.get(name)
        if name in etcd_flags.SWITCHES or (row is not None and row.type is SWITCH):
            flags[name] = Setting(value if equals else "true", flag)
            continue
        given = value if equals else next(rest, None)
        if given is None or (given.startswith("--") and not equals):  # as after an empty shell variable
            raise OptionsError(f"{flag} needs a value")
        if row is None and name != CONFIG_FILE:
            flags[name] = Setting(given, flag)
        elif given or row is None or not row.etcd:  # etcd's templates leave unused flags empty
            if row and row.type.separator and any(earlier.startswith(f"--{name}=") for earlier in own):
                say(f"warning: only the last --{name} counts; separate several items by commas", sys.stderr)
            own.append(f"--{name}={given}")
    return own, flags


def _variable(name: str) -> str:
    return next(filter(None, (os.environ.get(variable_of(name, prefix)) for prefix in PREFIXES)), "")


def _from_environment(prefix: str) -> dict[str, Setting]:
    return {
        name: Setting(os.environ[variable], variable)
        for name in NAMES
        for variable in (variable_of(EXPERIMENTAL + name, prefix), variable_of(name, prefix))
        if os.environ.get(variable)
    }


def _from_file(path: str) -> dict[str, Setting]:
    settings: dict[str, Setting] = {}
    keys: dict[str, str] = {}
    for key, name, value in _entries(_read_file(Path(path)) if path else {}):
        if name not in NAMES:
            advice = "".join(f": did you mean {near}?" for near in get_close_matches(name, NAMES, 1))
            raise OptionsError(f"file {path} has the unknown option {name!r}{advice}")
        for option, setting in _renamed({name: Setting(value, f"file {path}")}).items():
            first = keys.setdefault(option, key)
            if settings.setdefault(option, setting) != setting:
                raise OptionsError(f"file {path}: {first!r} and {key!r} are the same option; keep one")
    return settings


def _renamed(source: Mapping[str, Setting]) -> dict[str, Setting]:
    """Replaces etcd's option names with etcray's, and drops empty values. Raises OptionsError."""
    return {
        ALIASES.get(name, name): Setting(etcd_flags.listen_of(value) if name in ALIASES else value, origin)
        for name, (value, origin) in source.items()
        if value.strip()
    }


def _check_others(others: Mapping[str, Setting], *, is_placed: bool) -> None:
    """Warns of etcd's flags that are not options here. Raises OptionsError for one that must not be
    ignored."""
    ignored, peer_tls = [], []
    for name, (value, source) in others.items():
        etcd_flags.check(name, value, is_placed=is_placed)
        written = name if source.startswith("file ") else source
        if name in etcd_flags.PEER_TLS:
            peer_tls += [written] if value.lower() != "false" else []
        elif name not in etcd_flags.REFUSED:
            ignored.append(written)
    if ignored:
        say(f"warning: ignoring unsupported options: {', '.join(sorted(ignored))}", sys.stderr)
    if peer_tls:
        say(f"warning: ignoring {', '.join(sorted(peer_tls))}: {etcd_flags.PEER_TLS_WARNING}", sys.stderr)


def _parameter(name: str, setting: Setting) -> Any:
    row = OPTIONS[name]
    if row.type is SWITCH:
        return row.read(setting.value)
    return [setting.value] if row.type.is_repeated else setting.value


def _read_file(path: Path) -> dict[Any, Any]:
    """Reads a configuration file in etcd's format: YAML, with flags as keys. Raises OptionsError."""
    try:
        content = read_yaml(text := path.expanduser().read_text(encoding="utf-8-sig"), as_text=True)
        if isinstance(content, dict) and isinstance(environment := content.get("runtime-env"), dict):
            # Ray wants numbers and booleans with their types, except as the values of variables.
            variables = {key: value for key, value in environment.items() if key == "env_vars"}
            content["runtime-env"] = json.dumps(read_yaml(text)["runtime-env"] | variables, default=str)
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not valid UTF-8"
        raise OptionsError(f"--{CONFIG_FILE} {path}: {reason}") from error
    except DocumentError as error:
        raise OptionsError(f"--{CONFIG_FILE} {path} is not valid YAML: {error}") from error
    if not isinstance(content, dict | None):
        raise OptionsError(f"--{CONFIG_FILE} {path}: expected one option per line, such as `name: jobs`")
    return content or {}


def _entries(content: dict[Any, Any], section: str = "") -> Iterator[tuple[str, str, str]]:
    """Yields each key as it is written, the flag that it means, and its value."""
    for key, value in content.items():
        written, name = f"{section}{key}", str(key).removeprefix(EXPERIMENTAL)
        if section and name == "allowed-hostname":
            name = "client-cert-allowed-hostname"
        if name == CLIENT_SECTION and isinstance(value, dict):
            yield from _entries(value, f"{written}.")
        elif value not in (None, "", []):
            row = OPTIONS.get(ALIASES.get(name, name))
            try:
                yield written, name, row.type.text(value) if row else _as_text(value)
            except OptionsError as error:
                raise OptionsError(f"--{CONFIG_FILE}: {written}: {error}") from error


def _as_text(value: object) -> str:
    if isinstance(value, dict):  # an etcd section; the result is empty if it enables nothing
        return ",".join(text for part in value.values() if (text := _as_text(part)) not in ("", "false"))
    if isinstance(value, list):
        return ",".join(map(_as_text, value))
    return "" if value is None else str(value)
