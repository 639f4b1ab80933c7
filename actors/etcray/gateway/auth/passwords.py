"""Hashes and checks passwords with bcrypt.

A check takes tens of milliseconds of CPU by design. It runs at the process's priority: with a lower one,
logins time out whenever other programs keep the machine busy. Only during a flood of wrong passwords does it
run in low-priority threads, so that the flood takes little from authenticated clients.

Results are cached by a keyed digest of user, password and password version. So a thousand clients of one user
cost one check, and a client that keeps retrying an old password counts as one guess.

Guesses are rate-limited by `GuessLimiter`. The cache must not bypass it: if a cached right password
were answered at once while wrong ones are rejected or delayed for free, the difference would be the answer.
So a login that is over the limit is rejected, or waits its turn, whatever its password.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import threading
import time
from base64 import b64encode
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from etcray.gateway import unauthenticated_limits as limits
from etcray.support.event_log import Note, nothing
from etcray_storage.errors import REQUEST_TOO_MANY_REQUESTS, Code, EtcdError, error_by_number
from etcray_storage.protocol.commands import Credentials

BYTES_MAX: Final = 72
"""bcrypt ignores the rest."""
THREADS: Final = 2
"""Checks that run at once."""
FLOOD_WRONG_PASSWORDS: Final = 8
FLOOD_SECONDS: Final = 10.0
"""The window in which different wrong passwords are counted to detect a flood."""
FLOOD_NICENESS: Final = 12
"""On a busy core, each thread gets a fifteenth of the share of a normal one."""
REMEMBERED_MAX: Final = 10_000
"""Cached right passwords, and cached wrong ones. Above it the oldest are dropped."""
ETCDS_COST: Final = 10


def check_length(password: str) -> None:
    """Raises EtcdError for a password that is too long for bcrypt."""
    if len(password.encode()) > BYTES_MAX:
        raise EtcdError(Code.UNKNOWN, f"bcrypt: password length exceeds {BYTES_MAX} bytes")


class Passwords:
    def __init__(self, cost: int = ETCDS_COST, clock: Callable[[], float] = time.monotonic) -> None:
        self.note: Note = nothing
        self._cost = cost
        self._clock = clock
        self._threads = ThreadPoolExecutor(THREADS, "passwords")
        self._flood_threads = ThreadPoolExecutor(THREADS, "passwords-flood", initializer=_lower_priority)
        """These threads are a separate pool, because a thread cannot raise its priority again."""
        self._turns = asyncio.Semaphore(THREADS)
        self._wrong_at: deque[float] = deque(maxlen=FLOOD_WRONG_PASSWORDS)
        self._key = os.urandom(32)
        self._right: OrderedDict[str, bytes] = OrderedDict()
        """The digest of each user's verified password."""
        self._wrong: OrderedDict[bytes, None] = OrderedDict()
        self._checks: dict[bytes, asyncio.Task[bool]] = {}
        """The password checks that are delayed or running, by digest."""
        self._waiting: Counter[str] = Counter()
        """Checks that wait for bcrypt, by address."""
        self._guesses = limits.GuessLimiter()
        self._nobodys = b""
        """A dummy hash. It is checked for users that do not exist, so that the response time does not reveal
        which users exist.
        """

    async def hashed(self, password: str) -> str:
        """Return the hash as it is stored in the log. The caller has checked the length and the
        permission.
        """
        return b64encode(await asyncio.to_thread(self._hash, password.encode())).decode()

    def check_limit(self, user: str, address: str) -> float:
        """The seconds that a login has to wait. Raises EtcdError if that is too long."""
        delay = self._guesses.delay(user, address, self._clock())
        if delay > limits.DELAY_SECONDS_MAX:
            raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
        return delay

    async def is_right(self, user: str, password: str, known: Credentials, address: str) -> bool:
        """Raises EtcdError if too many logins wait."""
        delay = self.check_limit(user, address)
        is_full = self._is_full(address, delay)
        if is_full and user not in self._right:
            raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
        encoded = password.encode()[:BYTES_MAX]
        text = b"%d\0%b\0%b" % (known.credentials, user.encode(), encoded)
        digest = hashlib.blake2b(text, key=self._key, digest_size=32).digest()
        if digest in self._wrong:
            return False
        is_cached = known.has_password and self._right.get(user) == digest
        if delay or not is_cached:
            if digest not in self._checks:
                self._guesses.charge(user, address, self._clock())
                if is_full and not is_cached:  # charged, because this tells that the password is wrong
                    raise error_by_number(REQUEST_TOO_MANY_REQUESTS.number)
                self._start(user, encoded, digest, known, address, delay)
            if not await asyncio.shield(self._checks[digest]):
                return False
        self._guesses.trust(user, address)
        return True

    def _is_full(self, address: str, delay: float) -> bool:
        waiting = self._waiting.total()
        if delay and len(self._checks) - waiting >= limits.LOGINS_DELAYED_MAX:
            return True
        return waiting >= limits.LOGINS_WAITING_MAX or self._waiting[address] >= limits.LOGINS_OF_ADDRESS_MAX

    def _start(
        self, user: str, password: bytes, digest: bytes, known: Credentials, address: str, delay: float
    ) -> None:
        """Start a password check. It continues if its client gives up, so that a retry can use the result."""

        async def check() -> bool:
            if delay:
                await asyncio.sleep(delay)
                self._waiting[address] += 1
            try:
                return await self._check(user, password, digest, known, address)
            finally:
                del self._checks[digest]
                self._waiting[address] -= 1
                if not self._waiting[address]:
                    del self._waiting[address]

        if not delay:
            self._waiting[address] += 1
        self._checks[digest] = asyncio.ensure_future(check())

    async def _check(
        self, user: str, password: bytes, digest: bytes, known: Credentials, address: str
    ) -> bool:
        is_cached = known.has_password and self._right.get(user) == digest
        if not is_cached and not await self._compare_in_turn(password, known):
            self._wrong[digest] = None
            if len(self._wrong) > REMEMBERED_MAX:
                self._wrong.popitem(last=False)
            # An unknown name may be a password that was typed into the wrong field.
            self.note("login_failed", user=user if known.exists else "(unknown)", peer=address)
            return False
        self._guesses.refund(user, address)
        self._right[user] = digest
        self._right.move_to_end(user)
        if len(self._right) > REMEMBERED_MAX:
            self._right.popitem(last=False)
        return True

    async def _compare_in_turn(self, password: bytes, known: Credentials) -> bool:
        """The priority is chosen when the check's turn comes: a flood may have shown itself meanwhile."""
        async with self._turns:
            recent = sum(at > self._clock() - FLOOD_SECONDS for at in self._wrong_at)
            threads = self._flood_threads if recent == FLOOD_WRONG_PASSWORDS else self._threads
            loop = asyncio.get_running_loop()
            is_right = await loop.run_in_executor(threads, self._compare, password, known)
            if not is_right:
                self._wrong_at.append(self._clock())
            return is_right

    async def stop(self) -> None:
        checks = list(self._checks.values())
        for check in checks:
            check.cancel()
        await asyncio.gather(*checks, return_exceptions=True)
        for threads in (self._threads, self._flood_threads):
            threads.shutdown(wait=False, cancel_futures=True)

    # --- in threads -------------------------------------------------------------------------------

    def _hash(self, password: bytes) -> bytes:
        import bcrypt

        hashed: bytes = bcrypt.hashpw(password, bcrypt.gensalt(self._cost, prefix=b"2a"))
        return hashed

    def _compare(self, password: bytes, known: Credentials) -> bool:
        import bcrypt

        if not known.has_password:
            self._nobodys = self._nobodys or self._hash(os.urandom(16))
            bcrypt.checkpw(password, self._nobodys)
            return False
        try:
            is_right: bool = bcrypt.checkpw(password, known.password_hash)
        except ValueError:  # an empty password of etcd has no hash
            return False
        return is_right


def _lower_priority() -> None:
    with suppress(OSError, AttributeError):  # not every platform has thread priorities
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), FLOOD_NICENESS)
