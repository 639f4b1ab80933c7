"""Pushes state to the serving actors: addresses, incarnations, hints, overrides, and the history's peers.

Each piece of state has a version, and an idempotent method that replaces it in the actor. The rule is
the same for all: send the newest version until the actor's current process has acknowledged it.
At most one call for each actor and piece is in flight. Ray does not order calls, so a paused process could
otherwise apply two in reverse and keep the older state.

A new supervisor must not take from the actors what it has yet to learn itself: if it then ends or loses Ray's
head, nothing gives that back. So they keep their links to unconfirmed members, and those to the history until
a copy has answered.

Settings are not pushed, because the actors read them from the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

from etcray.config.gateway_plan import urls_in_member_order
from etcray.protocol.member import encode
from etcray.supervisor import calls
from etcray.supervisor.calls import CallError, Method
from etcray.supervisor.history.controller import HistoryController
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.links import SILENT_SECONDS
from etcray.supervisor.pacing import Pace
from etcray.supervisor.records import ActorRecord, GatewayRecord, HistoryRecord, MemberRecord, members_of
from etcray.supervisor.spec_store import SpecStore
from etcray.transport.link import Address

RETRY_SECONDS: Final = 0.25
_SETTINGS: Final = "settings"


class _Update(NamedTuple):
    """One piece of state that an actor should have."""

    method: Method[None]
    version: object
    """The update is sent again when this value changes."""
    arguments: Callable[[], tuple[Any, ...]]
    piece: str = ""
    """Names a piece of state whose method depends on the kind of actor."""


@dataclass(slots=True)
class _Delivery:
    """The progress of one piece of state in one generation of an actor."""

    acknowledged: object = None
    is_in_flight: bool = False
    retry_at: float = 0.0
    sent_at: float | None = None


class Pusher:
    """Used only by the control loop."""

    def __init__(self, lifecycle: Lifecycle, spec_store: SpecStore, histories: HistoryController) -> None:
        self._lifecycle = lifecycle
        self._spec_store = spec_store
        self._histories = histories
        self._deliveries: dict[tuple[str, int], dict[str, _Delivery]] = {}
        """The deliveries, by actor name and generation."""
        self._pace = Pace()
        self._has_found_history = False
        self._urls: tuple[str, ...] = ()
        """Replaced only when they change, so that a thousand gateways' versions compare by identity."""

    def turn(self) -> None:
        now, before, self._deliveries = self._lifecycle.clock(), self._deliveries, {}
        of_gateways = list(self._gateway_updates())
        is_partial = self._lifecycle.has_unconfirmed_members()
        paced = []
        for record in self._lifecycle.serving():
            key = record.name, record.state.generation
            deliveries = self._deliveries[key] = before.get(key, {})
            others = of_gateways if isinstance(record, GatewayRecord) else self._updates(record)
            for update in (*self._address_updates(record, is_partial=is_partial), *others):
                piece = update.piece or update.method.name
                delivery = deliveries.get(piece) or deliveries.setdefault(piece, _Delivery())
                is_current = (
                    delivery.acknowledged is update.version or delivery.acknowledged == update.version
                )
                if is_current or delivery.is_in_flight or delivery.retry_at > now:
                    continue
                if update.method is calls.SET_CLIENT_URLS and delivery.sent_at is not None:
                    paced.append((delivery.sent_at, record, update, delivery))
                else:
                    self._send(record, update, delivery)
        for _, record, update, delivery in self._pace.take(paced, now, itemgetter(0)):
            self._send(record, update, delivery)

    def _send(self, record: ActorRecord, update: _Update, delivery: _Delivery) -> None:
        delivery.is_in_flight, delivery.sent_at = True, self._lifecycle.clock()
        then = partial(self._on_result, delivery, update.version)
        self._lifecycle.call(record, update.method, *update.arguments(), then=then)

    def without_settings(self) -> list[str]:
        """The serving actors that have not acknowledged the current settings, as of the last `turn`. Silent
        ones are left out: like those that are down, they take the settings from the log."""
        wanted, now = self._spec_store.spec.overrides, self._lifecycle.clock()
        silent = {one.name for one in self._lifecycle.serving() if one.silent_seconds(now) >= SILENT_SECONDS}
        return [
            name
            for (name, _), deliveries in self._deliveries.items()
            if _SETTINGS in deliveries and deliveries[_SETTINGS].acknowledged != wanted
            if name not in silent
        ]

    def _on_result(self, delivery: _Delivery, version: object, result: CallError | None) -> None:
        if isinstance(result, CallError):
            # The call may have been executed, so the actor's version is unknown.
            delivery.acknowledged, delivery.is_in_flight = None, False
            delivery.retry_at = self._lifecycle.clock() + RETRY_SECONDS
        else:
            delivery.acknowledged, delivery.is_in_flight = version, False

    def _address_updates(self, record: ActorRecord, *, is_partial: bool) -> Iterator[_Update]:
        version = self._lifecycle.addresses_version
        is_member = isinstance(record, MemberRecord)  # it keeps the peers that are left out anyway
        if is_member and record.pin is not None:
            yield _Update(calls.FENCE, version, lambda: (self._incarnations(),))
        if is_member or not is_partial:
            yield _Update(calls.SET_STREAMS, version, lambda: (self._addresses(),))
        else:
            yield _Update(calls.SET_STREAMS, (version, is_partial), lambda: (self._addresses(), is_partial))

    def _gateway_updates(self) -> Iterator[_Update]:
        """Yield the updates that are the same for all gateways."""
        if (urls := self._client_urls()) != self._urls:
            self._urls = urls
        yield _Update(calls.SET_CLIENT_URLS, self._urls, lambda: (urls,))
        active = self._histories.active()
        self._has_found_history |= active is not None
        if self._spec_store.spec.history is not None and self._has_found_history:
            version = () if active is None else (active.name, active.state.generation)
            yield _Update(calls.SET_HISTORY, version, lambda: (None if active is None else active.handle,))
            usable = self._histories.usable()
            version_of_copies = [(one.name, one.state.generation) for one in usable]
            handles = {one.name: one.handle for one in usable}
            yield _Update(calls.SET_HISTORY_COPIES, version_of_copies, lambda: (handles,))

    def _updates(self, record: ActorRecord) -> Iterator[_Update]:
        """Yield the updates for a member or a copy of the history."""
        yield from self._spec_updates(record)
        if isinstance(record, HistoryRecord):
            peers = self._histories.peers_of(record)
            yield _Update(calls.SET_PEERS, peers, lambda: self._histories.arguments_for(peers))

    def _spec_updates(self, record: ActorRecord) -> Iterator[_Update]:
        store = self._spec_store
        spec, hints, overrides = store.spec, store.hints, store.spec.overrides
        if isinstance(record, MemberRecord):
            yield _Update(calls.SET_OVERRIDES, overrides, lambda: (encode(overrides),), _SETTINGS)
        else:
            yield _Update(calls.READ_SETTINGS, overrides, lambda: (spec.settings_version,), _SETTINGS)
        # A start from an unformed copy would let members begin with empty directories.
        if isinstance(record, MemberRecord) and record.status is not None and hints.formed:
            version = hints.version, record.status.settings_version  # the file also follows the member's log
            yield _Update(calls.STORE_HINTS, version, lambda: (encode(hints), encode(overrides)))

    def _addresses(self) -> dict[int, Address]:
        transport, raylet_of = self._spec_store.settings.transport, self._lifecycle.presence.raylet_of
        found = {
            int(one.spec.id): one.address(transport, raylet_of(one.placed_on))
            for one in members_of(self._lifecycle.records)
        }
        return {member: address for member, address in found.items() if address is not None}

    def _pinned(self) -> list[MemberRecord]:
        return [member for member in members_of(self._lifecycle.records) if member.pin is not None]

    def _incarnations(self) -> dict[int, int]:
        return {int(member.spec.id): member.minimum.incarnation for member in self._pinned()}

    def _client_urls(self) -> tuple[str, ...]:
        homes = {member.name: member.pin for member in self._pinned()}
        return urls_in_member_order(self._lifecycle.gateways(), homes)
