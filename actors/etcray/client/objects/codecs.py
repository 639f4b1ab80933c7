# etcray: pure
"""Python values to bytes and back: JSON, or cloudpickle for readers that ask for it."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import is_dataclass
from enum import Enum
from typing import Any, Final, Literal

from etcray.client.core.steps import VALUE_BYTES_MAX
from etcray.client.objects import json_values, pickling
from etcray.client.objects.errors import CodecError, ValueTooLargeError
from etcray.support.shell import shell_word
from etcray_storage.errors import Code

Codec = Literal["json", "pickle"]

_PICKLE_MARK: Final = b"\x80"
"""The first byte of every pickle since protocol 2, and of no JSON text."""

SHOWN_CHARACTERS_MAX: Final = 200
"""The longest key or value that an error puts into a command."""

_CONSTANTS: Final = {
    **dict.fromkeys(("true", "on", "yes"), "true"),
    **dict.fromkeys(("false", "off", "no"), "false"),
    **dict.fromkeys(("null", "none"), "null"),
}
"""Words that people write for JSON's constants. Stored as text, all of them would count as true."""

_to_json: Final = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=json_values.converted
).encode


def checked(codec: Codec) -> Codec:
    if codec not in ("json", "pickle"):
        raise ValueError(f'codec must be "json" or "pickle", not {codec!r}')
    return codec


def is_pickle(data: bytes) -> bool:
    return data.startswith(_PICKLE_MARK)


def encode(value: Any, codec: Codec) -> bytes:
    """Raises CodecError or ValueTooLargeError."""
    try:
        if codec == "json":
            data = _as_json(value).encode()
        else:
            data = pickling.dumps(value)
    except Exception as error:  # both codecs run the code of the value's classes
        advice = '; convert it, or use codec="pickle"' if codec == "json" else "; convert it"
        message = f"cannot encode the value as {codec}: {error}{advice}"
        raise CodecError(Code.INVALID_ARGUMENT, message) from error
    if len(data) > VALUE_BYTES_MAX:
        raise ValueTooLargeError(
            Code.INVALID_ARGUMENT,
            f"the value is {len(data):,} bytes as {codec}, and the limit is {VALUE_BYTES_MAX:,}: write it to "
            "a file or an object store and keep its path here, or split it into several values",
        )
    return data


def check_comparable(value: Any) -> None:
    """Raises CodecError if a part of the value has a class that its JSON does not show, and that may be all
    that tells it from another value. Call this only for values that have a JSON form."""

    def converted(part: Any) -> Any:
        plain = json_values.converted(part)
        if isinstance(part, Enum) or is_dataclass(part) or hasattr(part, "model_dump"):
            advice = "put_new compares items as JSON: pass key=, a function that returns a JSON value"
            raise CodecError(
                Code.INVALID_ARGUMENT, f"{advice} (it would ignore the class {type(part).__name__})"
            )
        return plain

    json.dumps(value, default=converted, skipkeys=True)


def _as_json(value: Any) -> str:
    try:
        return _to_json(value)
    except TypeError as error:
        if not str(error).startswith("keys must be"):
            raise
    return _to_json(json_values.exact(value))  # the standard encoder has no hook for keys


def decode(data: bytes, codec: Codec, key: bytes, unpickle: Callable[[bytes], Any] = pickling.loads) -> Any:
    """Raises CodecError, which names `key`. The pickle codec also reads JSON."""
    if is_pickle(data) and codec != "pickle":
        raise CodecError(
            Code.INVALID_ARGUMENT,
            f'{key.decode(errors="replace")} holds a pickle, and unpickling runs code: pass codec="pickle" '
            "if you trust everyone who can write this key",
        )
    try:
        return unpickle(data) if is_pickle(data) else json.loads(data)
    except Exception as error:
        kind = "pickle" if is_pickle(data) else "JSON"
        message = f"cannot decode {key.decode(errors='replace')} as {kind}: {error}"
        if not is_pickle(data):
            message += f". {_cure(key, data)}"
        raise CodecError(Code.INVALID_ARGUMENT, message) from error


def _cure(key: bytes, data: bytes) -> str:
    """Advice for a value that was written without a codec. It ends with a command for a shell."""
    name, text = _short_text(key), _short_text(data)
    if name is None or not name.isprintable():
        return "Write the key again as JSON, or delete it"
    name = ("-- " if name.startswith("-") else "") + shell_word(name)
    if text is None or not _to_json(text).isprintable() or text.lstrip().startswith(("{", "[")):
        return f"Write the key again as JSON, or delete it with: etcray del {name}"
    if constant := _CONSTANTS.get(text.strip().lower()):
        return f"If you meant JSON's {constant}, run: etcray put {name} {constant}"
    value = shell_word(_to_json(text))
    return f"In JSON, text needs double quotes. To store this value as text, run: etcray put {name} {value}"


def _short_text(data: bytes) -> str | None:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if len(text) <= SHOWN_CHARACTERS_MAX else None
