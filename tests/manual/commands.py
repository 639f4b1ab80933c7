"""The reference of commands and of the options of `etcray up`."""

from __future__ import annotations

import inspect
from collections import Counter
from enum import Enum
from typing import Literal, get_args, get_origin, get_type_hints

import typer.main

from etcray.cli.main import app
from etcray.config import etcd_flags
from etcray.config.option_table import OPTIONS
from etcray.config.sources import CONFIG_FILE, PREFIXES, variable_of
from etcray.protocol.tuning import DEFAULT_TUNING, KNOBS
from tests.manual.markdown import anchor, code, line, table

COMMON_COMMANDS_MIN = 8
"""An option that so many commands share is described once."""
HEADINGS = ("Option", "Default", "Description")
PLACEHOLDERS = {int: "INTEGER", float: "NUMBER"}


def all_commands(command=None, name="etcray"):
    """Commands and groups by their full names, including those from entry points."""
    command = command or typer.main.get_command(app)
    found = {name: command}
    for child in sorted(command.list_commands(None)) if is_group(command) else ():
        found |= all_commands(command.get_command(None, child), f"{name} {child}")
    return found


def is_group(command):
    return hasattr(command, "list_commands")


def is_option(parameter):
    return parameter.param_type_name == "option"


def _visible(command):
    return [parameter for parameter in command.params if not parameter.hidden]


def _placeholder(command, parameter):
    """From the annotation: typer's own names for types differ between its versions."""
    if parameter.metavar:
        return parameter.metavar
    if not is_option(parameter):
        return parameter.name.upper()
    kind = get_type_hints(inspect.unwrap(command.callback))[parameter.name]
    while get_args(kind) and get_origin(kind) is not Literal:
        kind = get_args(kind)[0]
    if get_origin(kind) is Literal:
        return f"[{'|'.join(get_args(kind))}]"
    if issubclass(kind, Enum):
        return f"[{'|'.join(member.value for member in kind)}]"
    return PLACEHOLDERS.get(kind, "TEXT")


def _name(command, parameter):
    if not is_option(parameter):
        return code(_placeholder(command, parameter))
    *names, last = (*parameter.opts, *parameter.secondary_opts)
    return code(*names, last if parameter.is_flag else f"{last} {_placeholder(command, parameter)}")


def _default(parameter):
    value = parameter.default.value if isinstance(parameter.default, Enum) else parameter.default
    if value is True:
        return code(parameter.opts[0])
    return "" if value is None or value is False or value == "" else code(value)


def _row(command, parameter):
    variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar
    environment = f" Environment: {code(*variables)}." if variables else ""
    return _name(command, parameter), _default(parameter), line(parameter.help or "") + environment


def _paragraphs(text):
    return [line(paragraph) for paragraph in inspect.cleandoc(text or "").split("\n\n") if paragraph]


def _usage(name, command):
    words = [name, "[OPTIONS]"]
    for parameter in command.params:
        if not is_option(parameter):
            word = _placeholder(command, parameter) + "..." * (parameter.nargs == -1)
            words.append(word if parameter.required else f"[{word}]")
    return f"```text\n{' '.join(words)}\n```"


def _section(name, command, common):
    parts = [f"## {name}", _usage(name, command), *_paragraphs(command.help), *_paragraphs(command.epilog)]
    if name == "etcray up":
        return [*parts, "See [Options of `etcray up`](options.md)."]
    rows = {_row(command, one): one for one in _visible(command) if is_option(one) or one.help}
    if own := [row for row in rows if row not in common]:
        parts.append(table(HEADINGS, own))
    if shared := [parameter.opts[0] for row, parameter in rows.items() if row in common]:
        parts.append(f"[Common options](#common-options): {code(*shared)}.")
    return parts


def commands_page():
    commands = {name: one for name, one in all_commands().items() if not is_group(one) and not one.hidden}
    counts = Counter(_row(one, option) for one in commands.values() for option in _visible(one))
    common = [row for row, count in counts.items() if count >= COMMON_COMMANDS_MIN and row[0][:2] == "`-"]
    index = [(f"[{name}](#{anchor(name)})", _paragraphs(one.help)[0]) for name, one in commands.items()]
    return [
        "# Commands",
        (
            "`etcray COMMAND --help` prints the same information, and `etcray --version` the version. Exit "
            "codes: 0 on success, 1 if the operation failed, 2 for an invalid command line."
        ),
        table(("Command", "Description"), index),
        "## Common options",
        table(HEADINGS, sorted(common)),
        *(part for name, command in commands.items() for part in _section(name, command, common)),
    ]


def _option_row(command, parameter):
    row = OPTIONS.get(parameter.opts[0].removeprefix("--"))
    if row is None:
        variable = code(variable_of(CONFIG_FILE)) if parameter.opts[0] == f"--{CONFIG_FILE}" else ""
        return *_row(command, parameter), "", "", variable
    stored = "yes, and `config set`" if row.changeable else "yes" if row.stored else ""
    etcd = code(f"--{row.name if row.etcd is True else row.etcd}") if row.etcd else ""
    default = code(row.default) if row.default else ""
    return _name(command, parameter), default, line(row.help), stored, etcd, code(variable_of(row.name))


def _flags(names):
    return code(*(f"--{name}" for name in sorted(names))) + "."


def options_page():
    up = all_commands()["etcray up"]
    options = [_option_row(up, parameter) for parameter in _visible(up)]
    knobs = [
        (code(name), f"{getattr(DEFAULT_TUNING, name):,}", f"{least:,} to {most:,}")
        for name, (least, most) in KNOBS.items()
    ]
    refused = [
        (code(f"--{name}"), code(*refusal.harmless), line(refusal.advice))
        for name, refusal in etcd_flags.REFUSED.items()
    ]
    return [
        "# Options of `etcray up`",
        (
            f"Each variable also works with the prefix `{PREFIXES[1]}` instead of `{PREFIXES[0]}`. "
            "In a configuration file, the key is the option without its leading dashes. See "
            "[Configuration](../configuration.md) for their precedence. A stored option keeps its value "
            "from the previous start, and `etcray config set` changes some options at run time. "
            "`Cluster.launch` takes each option as a keyword, with underscores."
        ),
        table((*HEADINGS, "Stored", "In etcd", "Environment variable"), options),
        "## Tuning parameters",
        "Set with `--tune NAME=VALUE`.",
        table(("Name", "Default", "Range"), knobs),
        "## etcd flags",
        "The options above also work under their names in etcd. The prefix `experimental-` is ignored.",
        "### Ignored with a warning",
        _flags(etcd_flags.IGNORED),
        "### Peer TLS",
        f"Ignored with a warning: {etcd_flags.PEER_TLS_WARNING}.",
        _flags(etcd_flags.PEER_TLS - {"peer-transport-security"}),
        "### Bootstrapping",
        f"Rejected if they name other members: {etcd_flags.BOOTSTRAP_ERROR}.",
        _flags(etcd_flags.BOOTSTRAP - {"discovery-config"}),
        "### Rejected",
        table(("Flag", "Accepted values", "Reason"), refused),
    ]
