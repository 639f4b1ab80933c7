# etcray: pure
"""Alarms: replicated flags, one per (kind, member), that restrict what every member does.

While NOSPACE is raised, puts and transactions with a put are refused; reads, deletes and compactions
continue. While CORRUPT is raised, every write is refused. An alarm stays until a client disarms it, one
member at a time: member 0 does not mean all.

The exception is a NOSPACE that the leader raised from a member's report (`report_space`): it is marked as
automatic, and cleared when there is space again. The mark is replicated, so the next leader knows it too. If
a client raises the same alarm, the mark is removed; then only a client or the member's removal clears it. The
mark also says whether only the quota is exceeded, in which case `queue_space` lets workers go on.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from etcray_storage import errors
from etcray_storage.errors import error_by_number
from etcray_storage.mvcc.rows import StateItem
from etcray_storage.proto.rpc_pb2 import CORRUPT, NONE, NOSPACE, AlarmRequest
from etcray_storage.protocol import wire
from etcray_storage.protocol.commands import SpaceReport
from etcray_storage.protocol.types import MemberId

ALARMS_MAX: Final = 1_024
"""The most alarms that may be raised at once; further ones get "too many requests". The limit is needed
because a client may raise alarms for member ids that do not exist."""


SUPERSEDED: Final = 100
"""An alarm that etcd does not have: another cluster has taken over the backup location, or the backups are
ahead of this cluster. The history raises and clears it. While it is raised, the leader refuses writes before
they enter the log."""

PART = "alarm"

Alarm = tuple[int, int]
"""An alarm is its kind and a member ID."""

_BY_HAND = b""
_BY_REPORT = b"\x01"
_FOR_QUOTA = b"\x02"
_AUTOMATIC = (_BY_REPORT, _FOR_QUOTA)


class Alarms:
    """Kinds are not limited to the known ones: an unknown one is kept and has no effect, as in etcd."""

    def __init__(self) -> None:
        self._raised: dict[Alarm, bytes] = {}
        """How each was raised: `_BY_HAND`, or one of `_AUTOMATIC`."""
        self._dirty: set[Alarm] = set()
        self.effects: list[bytes] = []
        """The current entry's changes, for the state hash. `StateMachine` empties it before each entry."""
        self.all: tuple[tuple[MemberId, int], ...] = ()
        """The sorted (member, kind) pairs. Replaced as a whole, so any thread may read it."""
        self.by_report: frozenset[MemberId] = frozenset()
        """The members with an automatic NOSPACE alarm. Replaced as a whole."""
        self.for_quota: frozenset[MemberId] = frozenset()
        """Those of them whose disks have space. Replaced as a whole."""
        self.no_space = False
        self.is_only_quota = False
        """Whether every NOSPACE alarm is for the quota."""
        self.corrupt = False
        self.superseded = False

    def apply(self, request: AlarmRequest) -> bytes:
        """The body of the AlarmResponse, with the listed, raised or cleared alarms. Raises
        TOO_MANY_REQUESTS."""
        alarm = (request.alarm, request.memberID)
        if request.action == AlarmRequest.GET:
            return self.get(request)
        if request.action == AlarmRequest.ACTIVATE and request.alarm != NONE:
            self._raise(alarm, _BY_HAND)
            return _response([alarm])
        if request.action == AlarmRequest.DEACTIVATE and alarm in self._raised:
            self._set(alarm, None)
            return _response([alarm])
        return b""

    def report_space(self, report: SpaceReport) -> bytes:
        """Raise or clear a member's automatic NOSPACE; the body is empty. Raises TOO_MANY_REQUESTS."""
        alarm = (NOSPACE, report.member)
        how = self._raised.get(alarm)
        if report.low and (how is None or how in _AUTOMATIC):
            self._raise(alarm, _FOR_QUOTA if report.is_quota else _BY_REPORT)
        elif not report.low and how in _AUTOMATIC:
            self._set(alarm, None)
        return b""

    def get(self, request: AlarmRequest) -> bytes:
        """The body of the AlarmResponse with the raised alarms of a kind; NONE means all kinds."""
        return _response(a for a in self._raised if request.alarm in (NONE, a[0]))

    def take_items(self) -> list[StateItem]:
        """What changed since the last call."""
        items = [StateItem(PART, _key(alarm), self._raised.get(alarm)) for alarm in sorted(self._dirty)]
        self._dirty.clear()
        return items

    def restore(self, item: StateItem) -> None:
        """Load one raised alarm from the tables."""
        assert item.value is not None, f"alarm {item.key.hex()} was removed"
        kind = int.from_bytes(item.key[:4], "big", signed=True)
        self._raised[kind, int.from_bytes(item.key[4:], "big")] = item.value
        self._update()

    def _raise(self, alarm: Alarm, how: bytes) -> None:
        if alarm not in self._raised and len(self._raised) >= ALARMS_MAX:
            raise error_by_number(errors.REQUEST_TOO_MANY_REQUESTS.number)
        if self._raised.get(alarm) != how:
            self._set(alarm, how)

    def _set(self, alarm: Alarm, how: bytes | None) -> None:
        if how is None:
            del self._raised[alarm]
        else:
            self._raised[alarm] = how
        self._dirty.add(alarm)
        self.effects.append(_key(alarm) + (b"\xff" if how is None else how))
        self._update()

    def _update(self) -> None:
        self.all = tuple(sorted((MemberId(member), kind) for kind, member in self._raised))
        self.by_report = frozenset(
            MemberId(member) for (_, member), how in self._raised.items() if how in _AUTOMATIC
        )
        self.for_quota = frozenset(
            MemberId(member) for (_, member), how in self._raised.items() if how == _FOR_QUOTA
        )
        self.is_only_quota = all(
            how == _FOR_QUOTA for (kind, _), how in self._raised.items() if kind == NOSPACE
        )
        self.no_space = any(kind == NOSPACE for kind, _ in self._raised)
        self.corrupt = any(kind == CORRUPT for kind, _ in self._raised)
        self.superseded = any(kind == SUPERSEDED for kind, _ in self._raised)


def _key(alarm: Alarm) -> bytes:
    kind, member = alarm
    return kind.to_bytes(4, "big", signed=True) + member.to_bytes(8, "big")


def _response(alarms: Iterable[Alarm]) -> bytes:
    """The alarms are sorted, so that all members give the same response."""
    members = [wire.varint_field(1, member) + wire.varint_field(2, kind) for kind, member in sorted(alarms)]
    return wire.repeated_bytes_field(2, members)
