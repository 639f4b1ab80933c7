"""Where the options of `up` come from: the command line, the environment, a file; and etcd's names for them.

The first of these that says something counts: an option; ETCRAY_… and then ETCD_… in the environment;
`--config-file`, as etcd has it; what is stored; the default. Options of etcd that have no use here are
named in one line. An unknown one is an error, and so is one that would keep somebody out.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final, NamedTuple

from typer.core import TyperCommand

from etcray.cli.etcd_flags import KNOWN, LISTEN, NO_USE, WITHOUT_VALUE, check_use, listen_of, plain
from etcray.errors import OptionsError
from etcray.terminal import say

CONFIG_FILE: Final = "config-file"
CLIENT_SECTION: Final = "client-transport-security"
"""Of that file: its keys are those of the flags."""
PREFIXES: Final = ("ETCRAY_", "ETCD_")
NOT_OPTIONS: Final = ("help", "json", "detach", CONFIG_FILE)
"""Of the command itself, not of the cluster."""
WORDS: Final = "etcray.up"
"""In a context's `meta`: the command line of the same cluster in the foreground."""
AROUND: Final = "etcray.settings"
"""There, too: by option, what is said elsewhere than on the command line."""


class Setting(NamedTuple):
    value: str
    source: str
    """For people."""


class UpCommand(TyperCommand):
    """Also takes what is said elsewhere than on the command line, and what etcd calls otherwise."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta[WORDS] = [word for word in args if word not in ("--detach", "--json")]
        own, settings = self._without_etcds(args)
        settings = ctx.meta[AROUND] = self._settings_around(own) | settings
        ctx.default_map = dict(self._given(name, setting.value) for name, setting in settings.items())
        return super().parse_args(ctx, own)

    def _settings_around(self, args: list[str]) -> dict[str, Setting]:
        """By option, what the environment and the file say. Raises OptionsError."""
        path = _value_of(args, f"--{CONFIG_FILE}") or _from_environment(CONFIG_FILE)
        found: dict[str, Setting] = {}
        if path:
            said = {name: Setting(value, f"file {path}") for name, value in read_file(Path(path)).items()}
            found = self._obeyed(said)
        for prefix in reversed(PREFIXES):
            found |= self._obeyed(
                {
                    name: Setting(os.environ[variable], variable)
                    for name in (*self.options(), *KNOWN)
                    if (variable := prefix + name.replace("-", "_").upper()) in os.environ
                }
            )
        return found

    def options(self) -> Iterator[str]:
        """Their names, without dashes in front."""
        for parameter in self.params:
            for option in parameter.opts:
                if option.startswith("--") and option[2:] not in NOT_OPTIONS:
                    yield option[2:]

    def _without_etcds(self, args: list[str]) -> tuple[list[str], dict[str, Setting]]:
        """What is for us, and what the other flags say."""
        options = {f"--{name}" for name in (*self.options(), *NOT_OPTIONS)}
        own: list[str] = []
        said: dict[str, Setting] = {}
        rest = iter(args)
        for word in rest:
            flag, has_value, value = word.partition("=")
            name = plain(flag.lstrip("-"))
            is_ours = flag in options and name not in WITHOUT_VALUE  # Go writes --auto-tls=true, too
            if is_ours or not word.startswith("--") or name not in KNOWN:
                own.append(word)
                continue
            if not has_value:
                value = "true" if name in WITHOUT_VALUE else next(rest, "")
            said[name] = Setting(value, flag)
        return own, self._obeyed(said)

    def _obeyed(self, said: Mapping[str, Setting]) -> dict[str, Setting]:
        """Those that are options here. Raises OptionsError."""
        options = set(self.options())
        found, idle = {}, []
        for name, setting in said.items():
            if name in options:
                found[name] = setting
            elif name == LISTEN:
                found["listen"] = Setting(listen_of(setting.value), setting.source)
            elif name in KNOWN:
                check_use(name, setting.value)
                idle += [setting.source if name in NO_USE and setting.source[:4] != "file" else name]
            else:
                near = get_close_matches(name, [*options, *KNOWN], 1)
                advice = f": did you mean {near[0]}?" if near else ""
                raise OptionsError(f"{setting.source} has the unknown option {name!r}{advice}")
        if idle:
            say(f"warning: ignoring unsupported options: {', '.join(sorted(idle))}", sys.stderr)
        return found

    def _given(self, option: str, value: str) -> tuple[str, Any]:
        """Its parameter, and what that gets: options that may be repeated are lists."""
        parameter = next(one for one in self.params if f"--{option}" in one.opts)
        return str(parameter.name), value.split(",") if getattr(parameter, "multiple", False) else value


def read_file(path: Path) -> dict[str, str]:
    """etcd's configuration file: YAML, with flags as keys. Raises OptionsError."""
    import yaml

    text = ""
    try:
        text = path.read_text(encoding="utf-8-sig")
        content = yaml.safe_load(text)
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not valid UTF-8"
        raise OptionsError(f"--{CONFIG_FILE} {path}: {reason}") from error
    except yaml.YAMLError as error:
        raise OptionsError(
            f"--{CONFIG_FILE} {path} is not valid YAML: {_what_is_wrong(error, text)}"
        ) from error
    if content is None:
        return {}
    if not isinstance(content, dict):
        raise OptionsError(f"--{CONFIG_FILE} {path}: expected one option per line, such as `name: jobs`")
    section = content.pop(CLIENT_SECTION, None)
    content |= section if isinstance(section, dict) else {}
    return {plain(str(name)): _as_text(value) for name, value in content.items() if value is not None}


def _what_is_wrong(error: Exception, text: str) -> str:
    """In a line, with its number. A space that was copied from a web page looks like any other."""
    for number, line in enumerate(text.splitlines(), 1):
        if "\u00a0" in line:
            return f"line {number} has a no-break space; use a normal space"
    mark = getattr(error, "problem_mark", None)
    return str(error) if mark is None else f"line {mark.line + 1}: {getattr(error, 'problem', '')}"


def _as_text(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, dict):  # etcd's sections about TLS: empty if nothing is asked for
        return ",".join(text for part in value.values() if (text := _as_text(part)) not in ("", "false"))
    return ",".join(map(_as_text, value)) if isinstance(value, list) else str(value)


def _from_environment(name: str) -> str:
    variables = (prefix + name.replace("-", "_").upper() for prefix in PREFIXES)
    return next((os.environ[variable] for variable in variables if os.environ.get(variable)), "")


def _value_of(args: list[str], option: str) -> str:
    for position, word in enumerate(args):
        if word == option:
            return args[position + 1] if position + 1 < len(args) else ""
        if word.startswith(option + "="):
            return word.partition("=")[2]
    return ""
