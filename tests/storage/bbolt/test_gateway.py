"""Maintenance.Snapshot, as a client sees it: etcd's messages, whatever the file is made of."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import threading
from collections.abc import Iterator

import grpc
import pytest

from etcray.gateway.services.snapshot import BLOB_BYTES, PIECE_BYTES
from etcray_storage.proto.rpc_pb2 import SnapshotResponse
from tests.gateway.grpc_calls import server_stream
from tests.gateway.json_calls import post
from tests.gateway.serving import ServingGateway
from tests.waiting import wait_for

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


@pytest.fixture
def gateway() -> Iterator[ServingGateway]:
    with ServingGateway() as serving:
        yield serving


@pytest.mark.parametrize("size", [4096, BLOB_BYTES, PIECE_BYTES, 2 * PIECE_BYTES + 4096])
def test_the_file_comes_in_blobs_and_its_checksum_last(gateway: ServingGateway, size: int) -> None:
    file = hashlib.shake_128(b"file").digest(size)
    gateway.member.backup_file = file
    with grpc.insecure_channel(gateway.address) as channel:
        messages = [SnapshotResponse.FromString(m) for m in server_stream(channel, SNAPSHOT)(b"", timeout=20)]
    *blobs, last = messages
    assert b"".join(message.blob for message in blobs) == file
    assert [message.remaining_bytes for message in blobs] == [
        max(0, size - BLOB_BYTES * number) for number in range(1, len(blobs) + 1)
    ]
    assert (last.blob, last.remaining_bytes) == (hashlib.sha256(file).digest(), 0)
    wait_for(lambda: gateway.member.backups_held == 0)


def test_json_has_the_same_messages(gateway: ServingGateway) -> None:
    gateway.member.backup_file = file = b"page" * 10_240
    answer = post(gateway.address, "maintenance/snapshot", {})
    results = [line["result"] for line in answer.lines]
    assert [result.get("remaining_bytes") for result in results] == ["8192", None, None]
    blobs = [base64.b64decode(result["blob"]) for result in results]
    assert b"".join(blobs) == file + hashlib.sha256(file).digest()


def status_of(gateway: ServingGateway, seconds: float = 20) -> tuple[grpc.StatusCode, str]:
    with grpc.insecure_channel(gateway.address) as channel, pytest.raises(grpc.RpcError) as refused:
        list(server_stream(channel, SNAPSHOT)(b"", timeout=seconds))
    return refused.value.code(), refused.value.details() or ""


def test_without_a_file_the_client_hears_why(gateway: ServingGateway) -> None:
    gateway.member.lack_of_room = "no space left on device"
    assert status_of(gateway) == (
        grpc.StatusCode.UNKNOWN,
        "etcray: cannot create a snapshot: no space left on device",
    )
    gateway.member.lack_of_room = ""
    gateway.member.saving = True
    assert status_of(gateway)[0] is grpc.StatusCode.RESOURCE_EXHAUSTED


def test_a_client_that_leaves_or_does_not_read_holds_nothing_up(gateway: ServingGateway) -> None:
    """The member is asked for the next piece when there is room for it on the connection: nothing gathers in
    the gateway. A client that is gone lets the file go."""
    gateway.member.backup_file = bytes(64 * PIECE_BYTES)
    asked: list[bytes] = []
    answer = gateway.member.backup

    async def backup(request: bytes) -> bytes:
        asked.append(request)
        return await answer(request)

    gateway.member.backup = backup  # type: ignore[method-assign]
    with grpc.insecure_channel(gateway.address) as channel:
        responses = server_stream(channel, SNAPSHOT)(b"", timeout=20)
        next(iter(responses))
        wait_for(lambda: gateway.member.backups_held == 1)
        assert len(asked) < 16
        responses.cancel()
        wait_for(lambda: gateway.member.backups_held == 0)


def test_a_client_that_leaves_before_there_is_a_file_holds_none(gateway: ServingGateway) -> None:
    answer, made = gateway.member.backup, threading.Event()

    async def backup(request: bytes) -> bytes:
        while not made.is_set():
            await asyncio.sleep(0.01)
        return await answer(request)

    gateway.member.backup = backup  # type: ignore[method-assign]
    assert status_of(gateway, seconds=0.5)[0] is grpc.StatusCode.DEADLINE_EXCEEDED
    assert gateway.member.backups_held == 0
    made.set()
    wait_for(lambda: gateway.member.backups_made == 1)
    wait_for(lambda: gateway.member.backups_held == 0)


def test_a_file_that_is_gone_ends_the_stream_with_an_error(gateway: ServingGateway) -> None:
    gateway.member.backup_file = bytes(4 * PIECE_BYTES)
    answer, gone = gateway.member.backup, threading.Event()

    async def backup(request: bytes) -> bytes:
        """The first piece only, until then: the client's window has room for all of them."""
        while gateway.member.backups_made and not gone.is_set():
            await asyncio.sleep(0.01)
        return await answer(request)

    gateway.member.backup = backup
    with grpc.insecure_channel(gateway.address) as channel:
        responses = iter(server_stream(channel, SNAPSHOT)(b"", timeout=20))
        next(responses)
        gateway.member.lack_of_room = "the client did not request the next chunk in time"
        gone.set()
        with pytest.raises(grpc.RpcError) as refused:
            list(responses)
    assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
