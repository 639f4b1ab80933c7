"""The kernel accepts connections for a gateway that hangs."""

import asyncio
import socket

import pytest

from etcray.client import AsyncClient, Client, EtcrayError

pytestmark = pytest.mark.slow


def get(endpoint):
    with Client(endpoint, timeout=1.5) as client:
        client.get("key")


def get_in_a_loop(endpoint):
    async def run():
        async with AsyncClient(endpoint, timeout=1.5) as client:
            await client.get("key")

    asyncio.run(run())


@pytest.mark.parametrize(("read", "scheme"), [(get, ""), (get, "https://"), (get_in_a_loop, "")])
def test_the_error_says_that_the_gateway_does_not_answer(read, scheme):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        pytest.raises(EtcrayError, match="accepts connections, but does not answer"),
    ):
        read(f"{scheme}127.0.0.1:{server.getsockname()[1]}")
