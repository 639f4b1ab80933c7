# etcray: pure
"""All limits on unauthenticated clients: handshakes, connections, logins, wrong passwords. Each applies per
gateway. A connection that has shown a valid token is subject to none of them."""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from etcray_storage.protocol.limits import KIB

HANDSHAKES_PAUSE: Final = 9.0
"""After each step of a TLS handshake, other work, if there is any, gets the event loop for this multiple of
the step's duration. So a flood of handshakes takes a tenth of the loop.
"""
UNAUTHENTICATED_CONNECTIONS_MAX: Final = 8_192
"""The most connections without a valid token or certificate, while authentication is enabled. Above it the
oldest is closed, so that they cannot crowd out authenticated ones."""
LOGIN_BYTES_MAX: Final = 4 * KIB
"""The limit on the size of a login, with its name and password."""
LOGINS_WAITING_MAX: Final = 256
"""Passwords that wait for bcrypt, or are being checked."""
LOGINS_OF_ADDRESS_MAX: Final = 64
"""How many of `LOGINS_WAITING_MAX` may come from one address."""
LOGINS_DELAYED_MAX: Final = 4_096
"""The most logins that may be delayed because of earlier wrong passwords."""
DELAY_SECONDS_MAX: Final = 10.0
"""A login that would have to wait longer is rejected with "too many requests"."""
WRONG_PASSWORDS_MAX: Final = 20
"""Different wrong passwords for one user from one address that are checked without delay."""
WRONG_PASSWORD_SECONDS: Final = 1.0
"""After `WRONG_PASSWORDS_MAX` wrong passwords, one further guess is checked in each such interval."""
SHARED_FACTOR: Final = 4
"""The burst and rate for one address over all users, and for one user over all addresses, are higher by this
factor. So a client that tries one user from one address delays no other user and no other address.
"""
NAMES_MAX: Final = 10_000
"""Entries in each table of `GuessLimiter`. Above it the oldest are dropped."""

_Key = tuple[str, str]


class _Buckets:
    """A leaky bucket for each key."""

    def __init__(self, factor: int) -> None:
        self._cost = WRONG_PASSWORD_SECONDS / factor
        self._burst_seconds = (WRONG_PASSWORDS_MAX * factor - 1) * self._cost
        self._empty_at: OrderedDict[_Key, float] = OrderedDict()

    def delay(self, key: _Key, now: float) -> float:
        return max(0.0, self._empty_at.get(key, now) - now - self._burst_seconds)

    def charge(self, key: _Key, now: float) -> None:
        self._empty_at[key] = max(self._empty_at.pop(key, now), now) + self._cost
        if len(self._empty_at) > NAMES_MAX:
            self._empty_at.popitem(last=False)

    def refund(self, key: _Key) -> None:
        if key in self._empty_at:
            self._empty_at[key] -= self._cost


class GuessLimiter:
    """Spaces out password guesses. A login is charged before its password is checked, so that concurrent
    guesses count, and refunded if the password was right."""

    def __init__(self) -> None:
        self._pairs = _Buckets(1)
        self._addresses = _Buckets(SHARED_FACTOR)
        self._users = _Buckets(SHARED_FACTOR)
        self._trusted: OrderedDict[_Key, None] = OrderedDict()
        """The pairs of user and address that have logged in successfully. They are exempt from the shared
        limits, so only the pair's own limit applies.
        """

    def delay(self, user: str, address: str, now: float) -> float:
        """The seconds that a login has to wait."""
        return max(buckets.delay(key, now) for buckets, key in self._limits(user, address))

    def charge(self, user: str, address: str, now: float) -> None:
        for buckets, key in self._limits(user, address):
            buckets.charge(key, now)

    def refund(self, user: str, address: str) -> None:
        for buckets, key in self._limits(user, address):
            buckets.refund(key)

    def trust(self, user: str, address: str) -> None:
        """Record a successful login, which exempts this pair of user and address from the shared limits."""
        self._trusted[user, address] = None
        self._trusted.move_to_end((user, address))
        if len(self._trusted) > NAMES_MAX:
            self._trusted.popitem(last=False)

    def _limits(self, user: str, address: str) -> list[tuple[_Buckets, _Key]]:
        own = (self._pairs, (user, address))
        if (user, address) in self._trusted:
            return [own]
        return [own, (self._addresses, ("", address)), (self._users, (user, ""))]
