"""A session's settings, as used by SET, SHOW and the startup message."""

from __future__ import annotations

import datetime
import re
import zoneinfo
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from etcray.addons.postgres.messages import INVALID_PARAMETER_VALUE, UNDEFINED_OBJECT, PostgresError
from etcray_storage.protocol.limits import (
    HISTORY_QUERY_MILLISECONDS,
    HISTORY_QUERY_MILLISECONDS_MAX,
    HISTORY_RESULT_ROWS,
    HISTORY_RESULT_ROWS_MAX,
)
from etcray_storage.query.limits import SECONDS_MAX

VALUE_CHARACTERS_MAX: Final = 256

_OFFSET: Final = re.compile(r"(?:GMT|UTC)([-+])(\d\d?)(?::(\d\d))?", re.IGNORECASE)
_DURATION: Final = re.compile(r"(\d{1,12})\s*(ms|s|min|h|)")
_MILLISECONDS: Final = {"": 1, "ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000}
_BOOLEANS: Final = {
    **dict.fromkeys(("on", "true", "yes", "1"), "on"),
    **dict.fromkeys(("off", "false", "no", "0"), "off"),
}


def time_zone(name: str) -> tuple[str, datetime.tzinfo]:
    """The zone's name for DuckDB, and its tzinfo. PostgreSQL reads an offset such as GMT+05:00, which JDBC
    sends, as west of Greenwich. Raises ValueError."""
    if name.upper() in ("UTC", "GMT", "Z"):
        return "UTC", datetime.UTC
    if offset := _OFFSET.fullmatch(name):
        hours, minutes, is_east = int(offset[2]), int(offset[3] or 0), offset[1] == "-"
        delta = datetime.timedelta(hours=hours, minutes=minutes)
        zone = datetime.timezone(delta if is_east else -delta)
        return f"GMT{'+' if is_east else '-'}{hours:02}:{minutes:02}", zone
    try:
        return name, zoneinfo.ZoneInfo(name)
    except (OSError, ValueError, zoneinfo.ZoneInfoNotFoundError) as error:
        raise ValueError("use a name such as UTC or Europe/Berlin") from error


def _zone(value: str) -> str:
    time_zone(value)
    return value


def _timeout(value: str) -> str:
    found = _DURATION.fullmatch(value)
    milliseconds = int(found[1]) * _MILLISECONDS[found[2]] if found else -1
    if not 0 <= milliseconds <= SECONDS_MAX * 1000:
        raise ValueError(f"use a duration of at most {SECONDS_MAX}s")
    return str(milliseconds or HISTORY_QUERY_MILLISECONDS_MAX)


def _rows(value: str) -> str:
    if not value.isdecimal() or not 1 <= int(value) <= HISTORY_RESULT_ROWS_MAX:
        raise ValueError(f"use a number from 1 to {HISTORY_RESULT_ROWS_MAX}")
    return str(int(value))


def _one_of(values: Mapping[str, str]) -> Callable[[str], str]:
    def check(value: str) -> str:
        if value.lower() not in values:
            raise ValueError(f"etcray supports only {' and '.join(dict.fromkeys(values.values()))}")
        return values[value.lower()]

    return check


class Setting(NamedTuple):
    name: str
    default: str
    check: Callable[[str], str] | None = None
    """Returns the value to store, or raises ValueError. None: the setting is read-only."""
    is_reported: bool = False
    """The server reports its value and every change to the client."""


_ENCODINGS: Final = {
    **dict.fromkeys(("utf8", "utf-8", "'utf-8'", "unicode"), "UTF8"),
    "sql_ascii": "SQL_ASCII",
}
_DATE_STYLES: Final = dict.fromkeys(("iso", "iso, mdy", "iso, ymd", "iso, dmy", "iso,mdy"), "ISO, MDY")
_LEVELS: Final = {name: name for name in ("debug", "log", "notice", "warning", "error")}

SETTINGS: Final = {
    setting.name.lower(): setting
    for setting in (
        Setting("jit", "off"),
        Setting("TimeZone", "UTC", _zone, is_reported=True),
        Setting("statement_timeout", str(HISTORY_QUERY_MILLISECONDS), _timeout),
        Setting("etcray.rows_max", str(HISTORY_RESULT_ROWS), _rows),
        Setting("etcray.show_secrets", "off", _one_of(_BOOLEANS)),
        Setting("etcray.stale", "off", _one_of(_BOOLEANS)),
        Setting("application_name", "", str, is_reported=True),
        Setting("client_encoding", "UTF8", _one_of(_ENCODINGS), is_reported=True),
        Setting("client_min_messages", "notice", _one_of(_LEVELS)),
        Setting("DateStyle", "ISO, MDY", _one_of(_DATE_STYLES), is_reported=True),
        # Any value is accepted: floats are written exactly, nothing is locked, and there is one schema.
        Setting("extra_float_digits", "1", str),
        Setting("lock_timeout", "0", str),
        Setting("search_path", "public", str),
        Setting("bytea_output", "hex"),
        Setting("default_transaction_isolation", "read committed"),
        Setting("default_transaction_read_only", "on", is_reported=True),
        Setting("etcray.database", ""),
        Setting("etcray.process_id", ""),
        Setting("idle_in_transaction_session_timeout", "0"),
        Setting("in_hot_standby", "off", is_reported=True),
        Setting("integer_datetimes", "on", is_reported=True),
        Setting("IntervalStyle", "postgres", is_reported=True),
        Setting("is_superuser", "off", is_reported=True),
        Setting("max_identifier_length", "63"),
        Setting("max_index_keys", "32"),
        Setting("server_encoding", "UTF8", is_reported=True),
        Setting("server_version", "14.0 (etcray)", is_reported=True),
        Setting("server_version_num", "140000"),
        Setting("session_authorization", "", is_reported=True),
        Setting("standard_conforming_strings", "on", is_reported=True),
        Setting("transaction_isolation", "read committed"),
        Setting("transaction_read_only", "on"),
    )
}


class Settings:
    """The current settings of one session, by lower-case name."""

    def __init__(self, fixed: Mapping[str, str], given: Mapping[str, str]) -> None:
        """`given` are the client's startup parameters, which RESET restores. Raises PostgresError."""
        self._session = {name: setting.default for name, setting in SETTINGS.items()} | dict(fixed)
        self._local: dict[str, str] = {}
        """Values from SET LOCAL, which last until the transaction ends."""
        self._reported: dict[str, str] = {}
        for name, value in given.items():
            self.set(name.lower(), value)
        self._initial = dict(self._session)
        self._before = self._initial
        """The values at the start of the transaction, which a rollback restores."""

    @property
    def values(self) -> dict[str, str]:
        return self._session | self._local

    def set(self, name: str, value: str | None, *, is_local: bool = False) -> None:
        """A value of None resets the setting. Raises PostgresError."""
        if name not in SETTINGS:
            raise PostgresError(UNDEFINED_OBJECT, f'unrecognized configuration parameter "{name}"')
        now = self._session[name]
        check = SETTINGS[name].check or _one_of({now.lower(): now})
        try:
            if value is not None and (len(value) > VALUE_CHARACTERS_MAX or "\0" in value):
                raise ValueError(f"it may have at most {VALUE_CHARACTERS_MAX} characters")
            value = self._initial[name] if value is None else check(value)
        except ValueError as error:
            text = f'invalid value for parameter "{SETTINGS[name].name}": {error}'
            raise PostgresError(INVALID_PARAMETER_VALUE, text) from error
        self._local.pop(name, None)
        (self._local if is_local else self._session)[name] = value

    def reset(self) -> None:
        self._session, self._local = dict(self._initial), {}

    def begin(self) -> None:
        self._before = dict(self._session)

    def end(self, *, is_undone: bool) -> None:
        self._local = {}
        if is_undone:
            self._session = dict(self._before)

    def changes(self) -> list[tuple[str, str]]:
        """The changed settings that have not been reported yet."""
        now = {
            SETTINGS[name].name: value for name, value in self.values.items() if SETTINGS[name].is_reported
        }
        before, self._reported = self._reported, now
        return [(name, value) for name, value in now.items() if before.get(name) != value]
