"""Connects to a store. TLS files and credentials come from the environment variables of etcray's commands,
which every process of a load inherits."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, Final

from etcray.client import Client, EtcrayError
from etcray.client.core.sockets import authority, host_and_port
from etcray.client.core.tls import Tls, TlsOptions
from etcray_bench.load.connection import Connection
from etcray_bench.load.errors import ConnectError

CONNECT_SECONDS_MAX: Final = 5.0

VARIABLES: Final = {
    "ca": "ETCRAY_CACERT",
    "cert": "ETCRAY_CERT",
    "key": "ETCRAY_KEY",
    "server_cert": "ETCRAY_SERVER_CERT",
    "user": "ETCRAY_USER",
    "password": "ETCRAY_PASSWORD",
}
"""The environment variable for each argument of `Client`."""


def keep(options: Mapping[str, Any]) -> None:
    """Put these `Client` arguments into the environment of this process and its children."""
    for name, variable in VARIABLES.items():
        if options.get(name):
            os.environ[variable] = options[name]


@contextmanager
def using(options: Mapping[str, Any]) -> Generator[None]:
    """This works like `keep`, until the end of the block."""
    before = {variable: os.environ.get(variable) for variable in VARIABLES.values()}
    keep(options)
    try:
        yield
    finally:
        for variable, value in before.items():
            if value is None:
                os.environ.pop(variable, None)
            else:
                os.environ[variable] = value


def from_environment() -> dict[str, Any]:
    """The `Client` arguments in the environment."""
    found = {name: os.environ.get(variable) or None for name, variable in VARIABLES.items()}
    if found["user"] and not found["password"]:
        found["user"], _, found["password"] = found["user"].partition(":")
    return found if found["user"] else {**found, "password": None}


@cache
def token_at(endpoint: str) -> str:
    """The user's auth token; empty without a user. Raises ConnectError."""
    options = from_environment()
    if not options["user"]:
        return ""
    try:
        with Client(endpoint, **options) as client:
            return client.auth.token()
    except EtcrayError as error:
        raise ConnectError(f"cannot log in at {endpoint}: {error}") from error


async def connect(endpoint: str) -> Connection:
    """Open a connection. Raises ConnectError if nothing listens there, or no gRPC server."""
    host, port = host_and_port(endpoint)
    connection = Connection(authority(endpoint), token_at(endpoint))
    options = from_environment()
    is_made = False
    try:
        async with asyncio.timeout(CONNECT_SECONDS_MAX):
            files = TlsOptions(**{name: options[name] for name in ("ca", "cert", "key", "server_cert")})
            tls = Tls(files).context(endpoint)
            await asyncio.get_running_loop().create_connection(lambda: connection, host, port, ssl=tls)
            is_made = True
            await connection.ready
    except TimeoutError as error:
        raise ConnectError(
            f"{endpoint} does not answer as a gRPC server within {CONNECT_SECONDS_MAX} s"
        ) from error
    except OSError as error:
        if not is_made:
            raise ConnectError(f"nothing is listening at {endpoint}: {error}") from error
        raise ConnectError(f"{endpoint} is not a gRPC server: {error}") from error
    finally:
        # A timeout cancels `ready`. Close the connection, or uvloop waits for it when the loop closes.
        if connection.ready.cancelled() or not connection.ready.done():
            connection.close()
    return connection


async def connect_all(endpoints: Sequence[str], count: int) -> list[Connection]:
    """Open `count` connections, spread over the endpoints."""
    return [await connect(endpoints[number % len(endpoints)]) for number in range(count)]
