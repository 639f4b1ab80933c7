"""Passwords: what they cost, and how guesses are limited."""

from __future__ import annotations

import asyncio
import os
import re
import threading
import time
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import bcrypt
import pytest

from etcray.gateway import unauthenticated_limits as limits
from etcray.gateway.auth.passwords import (
    FLOOD_NICENESS,
    FLOOD_SECONDS,
    FLOOD_WRONG_PASSWORDS,
    Passwords,
    check_length,
)
from etcray_storage.errors import REQUEST_TOO_MANY_REQUESTS, EtcdError
from etcray_storage.protocol.commands import Credentials
from tests.this_thread import patch_in_this_thread
from tests.waiting import wait_for_async

pytestmark = pytest.mark.slow

CHEAP = 4
NOBODY = Credentials(True, False, False, b"", 0, 1, b"secret")


def run(work: Callable[[Passwords], Awaitable[None]], clock: Callable[[], float] = lambda: 0.0) -> None:
    async def main() -> None:
        passwords = Passwords(CHEAP, clock)
        try:
            await work(passwords)
        finally:
            await passwords.stop()

    asyncio.run(main())


async def user_of(passwords: Passwords, password: str, credentials: int = 1) -> Credentials:
    return Credentials(True, True, True, b64decode(await passwords.hashed(password)), credentials, 1, b"")


def test_a_password_fits_its_hash_and_no_other_does() -> None:
    async def work(passwords: Passwords) -> None:
        for password in ("a", "", "pass\0word", "ü" * 36, "x" * 72):
            known = await user_of(passwords, password)
            assert known.password_hash.startswith(b"$2a$04$")
            assert await passwords.is_right("ann", password, known, "here")
            assert not await passwords.is_right("ann", f"b{password}", known, "here")
        assert not await passwords.is_right("bob", "a", NOBODY, "here")

    run(work)


def test_a_password_of_73_bytes_is_refused_in_etcds_words() -> None:
    check_length("x" * 72)
    for password in ("x" * 73, "ü" * 37):
        with pytest.raises(EtcdError, match="bcrypt: password length exceeds 72 bytes"):
            check_length(password)


@pytest.fixture
def checks(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Each comparison of a password with its hash, as it is made."""
    made: list[Any] = []
    compare = Passwords._compare
    monkeypatch.setattr(Passwords, "_compare", lambda *given: made.append(given) or compare(*given))
    return made


def test_many_clients_of_one_user_cost_one_check_and_later_ones_none(checks: list[Any]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "a")
        logins = [passwords.is_right("ann", "a", known, "here") for _ in range(1000)]
        assert all(await asyncio.gather(*logins))
        assert await passwords.is_right("ann", "a", known, "there")
        assert len(checks) == 1
        changed = await user_of(passwords, "b", credentials=2)
        assert not await passwords.is_right("ann", "a", changed, "here")

    run(work)


def test_a_login_that_was_given_up_helps_the_next_one(checks: list[Any]) -> None:
    """On a busy machine a check may take longer than clients wait."""

    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "a")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(passwords.is_right("ann", "a", known, "here"), 0)
        login = asyncio.create_task(passwords.is_right("ann", "a", known, "here"))
        await asyncio.sleep(0)
        login.cancel()
        await wait_for_async(lambda: not passwords._checks, "the end of the check")
        assert await passwords.is_right("ann", "a", known, "here")
        assert len(checks) == 1

    run(work)


def test_bcrypt_yields_to_other_programs_only_during_a_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    priorities: list[int] = []

    def noting(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            priorities.append(os.getpriority(os.PRIO_PROCESS, threading.get_native_id()))
            return function(*arguments)

        return call

    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "a")
        assert await passwords.is_right("ann", "a", known, "here")
        assert not await passwords.is_right("ann", "b", known, "here")
        assert not await passwords.is_right("bob", "a", NOBODY, "here")
        await asyncio.gather(*(passwords.is_right(str(n), "a", known, "here") for n in range(20)))
        assert priorities == [normal] * 25
        priorities.clear()
        await asyncio.gather(*(passwords.is_right(str(n), "b", known, "here") for n in range(20)))
        assert priorities[FLOOD_WRONG_PASSWORDS:] == [FLOOD_NICENESS] * (20 - FLOOD_WRONG_PASSWORDS)
        now[0] += FLOOD_SECONDS
        assert await passwords.is_right("cy", "a", known, "here")
        assert priorities[-1] == normal

    now, normal = [0.0], os.getpriority(os.PRIO_PROCESS, 0)
    for name in ("hashpw", "checkpw"):
        monkeypatch.setattr(bcrypt, name, noting(getattr(bcrypt, name)))
    run(work, lambda: now[0])


@pytest.fixture
def delays(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """How long each delayed login was to wait. None really does, and the clock of `run` stands still."""
    waited: list[float] = []
    sleep = asyncio.sleep
    patch_in_this_thread(monkeypatch, asyncio, "sleep", lambda seconds: waited.append(seconds) or sleep(0))
    return waited


async def guess(passwords: Passwords, known: Credentials, attempts: Iterable[tuple[str, str]]) -> int:
    """Try a new password for each user and address. Returns how many were checked before one was rejected."""
    for number, (user, address) in enumerate(attempts):
        try:
            assert not await passwords.is_right(user, f"guess {number}", known, address)
        except EtcdError as error:
            assert error.message == REQUEST_TOO_MANY_REQUESTS.message  # noqa: PT017
            return number
    raise AssertionError("guesses are not limited")


def test_an_old_password_counts_as_one_guess(checks: list[Any], delays: list[float]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "new")
        for _ in range(1000):
            assert not await passwords.is_right("ann", "old", known, "here")
        assert await passwords.is_right("ann", "new", known, "here")
        assert (len(checks), delays) == (2, [])
        assert await passwords.is_right("ann", "old", await user_of(passwords, "old", 2), "here")

    run(work)


def test_guesses_are_delayed_then_rejected_and_others_are_unaffected(delays: list[float]) -> None:
    now = [100.0]

    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        assert await guess(passwords, known, [("ann", "cellar")] * 100) == 30
        assert delays == [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]
        delays.clear()
        assert await passwords.is_right("root", "right", known, "cellar")
        assert await passwords.is_right("ann", "right", known, "home")
        assert delays == []
        now[0] += 10  # a guesser who waits for its answers is this far
        assert await passwords.is_right("ann", "right", known, "cellar")
        assert delays == [1]

    run(work, lambda: now[0])


def test_concurrent_guesses_are_limited_too(checks: list[Any], delays: list[float]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        guesses = [passwords.is_right("ann", str(number), known, "cellar") for number in range(60)]
        await asyncio.gather(*guesses, return_exceptions=True)
        assert (len(checks), len(delays)) == (30, 10)

    run(work)


def test_a_cached_password_cannot_be_guessed_past_the_limit(delays: list[float]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        assert await passwords.is_right("ann", "right", known, "home")
        for number in range(limits.WRONG_PASSWORDS_MAX):
            await passwords.is_right("ann", str(number), known, "cellar")
        assert await passwords.is_right("ann", "right", known, "cellar")
        assert delays == [1], "a quick answer would tell that it is right, and a slow one that it is wrong"
        await guess(passwords, known, [("ann", "cellar")] * 100)
        with pytest.raises(EtcdError, match=re.escape(REQUEST_TOO_MANY_REQUESTS.message)):
            await passwords.is_right("ann", "right", known, "cellar")

    run(work)


@pytest.mark.usefixtures("delays")
def test_a_full_queue_admits_cached_passwords_and_still_counts_guesses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        assert await passwords.is_right("ann", "right", known, "home")
        monkeypatch.setattr(limits, "LOGINS_WAITING_MAX", 0)
        assert await passwords.is_right("ann", "right", known, "attic")
        for password in (*map(str, range(30)), "right"):
            with pytest.raises(EtcdError):
                await passwords.is_right("ann", password, known, "cellar")

    run(work)


@pytest.mark.parametrize("varies", ["user", "address"])
def test_spread_guesses_are_limited_and_spare_earlier_logins(varies: str, delays: list[float]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        assert await passwords.is_right("ann", "right", known, "home")
        attempts = [(str(n), "home") if varies == "user" else ("ann", str(n)) for n in range(200)]
        assert await guess(passwords, known, attempts) == 120
        delays.clear()
        assert await passwords.is_right("ann", "right", known, "home")
        assert delays == []

    run(work)


def test_right_passwords_are_never_delayed(delays: list[float]) -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "right")
        for number in range(100):
            assert await passwords.is_right(f"user{number}", "right", known, "proxy")
        assert delays == []

    run(work)


def test_delayed_logins_are_bounded(monkeypatch: pytest.MonkeyPatch, delays: list[float]) -> None:
    monkeypatch.setattr(limits, "LOGINS_DELAYED_MAX", 3)

    async def work(passwords: Passwords) -> None:
        guesses = [passwords.is_right("ann", str(number), NOBODY, "cellar") for number in range(30)]
        await asyncio.gather(*guesses, return_exceptions=True)
        assert delays == [1, 2, 3]

    run(work)


def test_so_many_passwords_may_wait_of_one_address_and_in_all() -> None:
    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "a")
        several = range(limits.LOGINS_OF_ADDRESS_MAX + 1)
        answers = await asyncio.gather(
            *(passwords.is_right(f"user{number}", "a", known, "here") for number in several),
            return_exceptions=True,
        )
        assert [type(answer) for answer in answers].count(EtcdError) == 1
        many = range(limits.LOGINS_WAITING_MAX + 5)
        answers = await asyncio.gather(
            *(passwords.is_right(f"another{number}", "a", known, f"address{number}") for number in many),
            return_exceptions=True,
        )
        assert [type(answer) for answer in answers].count(EtcdError) == 5

    run(work)


def test_a_flood_of_logins_leaves_four_fifths_of_a_core_to_those_who_are_in() -> None:
    """On one core for all, the event loop is always busy, and so are the threads with passwords."""
    shares: list[float] = []
    earlier = set(threading.enumerate())

    def time_of_this_test() -> float:
        new = [one for one in set(threading.enumerate()) - earlier if one.name.startswith("passwords")]
        new.append(threading.current_thread())
        return sum(time.clock_gettime(time.pthread_getcpuclockid(one.ident)) for one in new)

    async def work(passwords: Passwords) -> None:
        known = await user_of(passwords, "a")
        slow = Credentials(True, True, True, known.password_hash.replace(b"$04$", b"$12$"), 1, 1, b"")
        for number in range(FLOOD_WRONG_PASSWORDS):  # until then, it is not known to be a flood
            await passwords.is_right("ann", f"guess {number}", known, "there")
        logins = [asyncio.ensure_future(passwords.is_right(str(n), "b", slow, "here")) for n in range(10)]
        await asyncio.sleep(0.05)
        own, everybody = time.thread_time(), time_of_this_test()
        while time.thread_time() < own + 0.5:
            pass
        shares.append((time.thread_time() - own) / (time_of_this_test() - everybody))
        assert not any(login.done() and login.exception() for login in logins)
        for login in logins:
            login.cancel()

    def on_one_core() -> None:
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # of this thread, and of those that it starts
        run(work)

    thread = threading.Thread(target=on_one_core)
    thread.start()
    thread.join()
    assert 0.8 < shares[0] < 0.999


def test_of_many_addresses_the_oldest_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NAMES_MAX", 3)
    guesses = limits.GuessLimiter()
    for _ in range(limits.WRONG_PASSWORDS_MAX):
        guesses.charge("ann", "a", 0.0)
    assert guesses.delay("ann", "a", 0.0) == limits.WRONG_PASSWORD_SECONDS
    for address in "bcd":
        guesses.charge("ann", address, 0.0)
    assert guesses.delay("ann", "a", 0.0) == 0
