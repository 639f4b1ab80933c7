"""Gives a run a prefix of its own, so that it can share a cluster with a user's keys and with other runs."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from etcray.client import Client, EtcrayError
from etcray.errors import OptionsError
from etcray_bench.load.access import connect_all, from_environment
from etcray_bench.load.loops import run_loop
from etcray_bench.load.options import NUMBER_DIGITS_MIN, Load

NAME_BYTES: Final = 6
"""The random bytes of a run's name, which has 8 characters."""
DELETE_SECONDS_MAX: Final = 30.0


def new_prefix(parent: str) -> str:
    return f"{parent}{secrets.token_urlsafe(NAME_BYTES)}/"


@contextmanager
def deleting_afterwards(endpoints: Sequence[str], prefix: str) -> Iterator[None]:
    """`prefix` must come from `new_prefix`. A failure to delete is a warning, so that it hides no result."""
    try:
        yield
    finally:
        try:
            with Client(endpoints, DELETE_SECONDS_MAX, **from_environment()) as client:
                client.delete(prefix, prefix=True)
        except EtcrayError as error:
            print(f"warning: this run's keys may remain under {prefix}: {error}", file=sys.stderr)


async def _reach(endpoints: Sequence[str]) -> None:
    """A wrong endpoint fails here, before there is anything to delete."""
    for connection in await connect_all(endpoints, 1):
        connection.close()


@contextmanager
def with_own_keys(load: Load) -> Iterator[Load]:
    """The load with a new prefix below its own, whose keys are deleted at the end. Raises OptionsError
    and ConnectError."""
    prefix = new_prefix(load.prefix)
    if load.key_bytes is not None and load.key_bytes < (least := len(prefix.encode()) + NUMBER_DIGITS_MIN):
        raise OptionsError(
            f"--key-size must fit the prefix, the run's name and {NUMBER_DIGITS_MIN} digits: at least {least}"
        )
    run_loop(_reach(load.endpoints))
    with deleting_afterwards(load.endpoints, prefix):
        yield msgspec.structs.replace(load, prefix=prefix)
