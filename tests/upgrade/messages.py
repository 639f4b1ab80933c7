"""The messages between the processes of a cluster, a line for each field."""

from __future__ import annotations

import enum
import inspect
import typing
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import Any, Final

import msgspec

from etcray.protocol import envelope, goals, spec, status
from etcray.protocol import gateway as gateway_status
from etcray.protocol import history as history_api
from etcray.protocol import member as member_api
from etcray.raft import messages as raft
from etcray.transport.direct import handshake
from etcray.transport.direct import sockets as addresses
from etcray_storage.protocol import commands, types

SPEAKERS: Final[tuple[ModuleType, ...]] = (
    commands, types, raft, envelope, member_api, history_api, spec, status,
    gateway_status, goals, addresses, handshake,
)  # fmt: skip
"""The modules that define messages. What their messages contain is found wherever it is defined."""

NOT_SENT: Final = (handshake.Credentials,)

OPTIONAL: Final = " ="


def _is_message(thing: Any) -> bool:
    if not inspect.isclass(thing) or typing.get_origin(thing) is not None:
        return False
    return issubclass(thing, msgspec.Struct | enum.Enum) or hasattr(thing, "_fields")


def reachable(roots: Iterable[Any]) -> list[Any]:
    """These structs, named tuples and enums, and all that their fields contain, at any depth."""
    found: dict[Any, None] = {}
    waiting = list(roots)
    while waiting:
        thing = waiting.pop(0)
        if not _is_message(thing):
            waiting += typing.get_args(thing)
        elif thing not in found:
            found[thing] = None
            if not issubclass(thing, enum.Enum):
                waiting += typing.get_type_hints(thing).values()
    return list(found)


def _annotation(message: Any, field: str) -> str:
    homes = map(inspect.get_annotations, message.__mro__)
    written = next(home[field] for home in homes if field in home)
    return str(getattr(written, "__forward_arg__", written))


def _lines(message: Any) -> Iterator[str]:
    if issubclass(message, enum.Enum):
        yield from (f"- {member.name}: {member.value!r}{OPTIONAL}" for member in message)
    elif issubclass(message, msgspec.Struct):
        config = message.__struct_config__
        if config.tag is not None:
            yield f"- (tag): {config.tag_field}={config.tag!r}{OPTIONAL}"
        for place, field in enumerate(msgspec.structs.fields(message)):
            where = place if config.array_like else "-"
            optional = "" if field.required else OPTIONAL
            yield f"{where} {field.encode_name}: {_annotation(message, field.name)}{optional}"
    else:
        for place, name in enumerate(message._fields):
            optional = OPTIONAL if name in message._field_defaults else ""
            yield f"{place} {name}: {_annotation(message, name)}{optional}"


def describe(roots: Iterable[Any]) -> list[str]:
    """`message place field: type`, followed by ` =` if a sender may leave it out. The place counts where
    a message is an array. Tags and the values of enums are listed as fields."""
    messages = reachable(roots)
    names = [message.__name__ for message in messages]
    assert len(set(names)) == len(names), f"ambiguous: {[name for name in names if names.count(name) > 1]}"
    return sorted(f"{message.__name__} {line}" for message in messages for line in _lines(message))


def spoken() -> list[str]:
    return describe(
        thing
        for module in SPEAKERS
        for thing in vars(module).values()
        if _is_message(thing) and thing.__module__ == module.__name__ and thing not in NOT_SENT
    )


def incompatible(then: list[str], now: list[str]) -> list[str]:
    """What keeps a process that speaks `then` from serving with one that speaks `now`."""
    before, after = _by_field(then), _by_field(now)
    known = {message for message, _ in before}
    changed = [
        f"changed or removed: {line}"
        for key, line in before.items()
        if after.get(key, "").removesuffix(OPTIONAL) != line.removesuffix(OPTIONAL)
    ]
    required = [
        f"needs a default: {line}"
        for key, line in after.items()
        if key[0] in known and not line.endswith(OPTIONAL) and before.get(key, OPTIONAL).endswith(OPTIONAL)
    ]
    return changed + required


def _by_field(lines: list[str]) -> dict[tuple[str, str], str]:
    return {(line.split()[0], line.split()[2]): line for line in lines}
