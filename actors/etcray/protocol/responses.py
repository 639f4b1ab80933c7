"""Parses a response, also that to the most deeply nested transaction.

A response has one level of messages more than its request, so protobuf may refuse it after the transaction
was applied. Its operations are then parsed one by one, which saves that level.
"""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from etcray_storage.proto.rpc_pb2 import TxnResponse

Response = TypeVar("Response", bound=Message)


def parse_response(response_type: type[Response], data: bytes) -> Response:
    """Raises DecodeError."""
    try:
        return response_type.FromString(data)
    except DecodeError:
        response = response_type()
        if not isinstance(response, TxnResponse):
            raise
    for field in UnknownFieldSet(Empty.FromString(data)):  # type: ignore[attr-defined]  # it is a sequence
        match field.field_number, field.data:
            case TxnResponse.HEADER_FIELD_NUMBER, bytes(header):
                response.header.MergeFromString(header)
            case TxnResponse.SUCCEEDED_FIELD_NUMBER, int(succeeded):
                response.succeeded = bool(succeeded)
            case TxnResponse.RESPONSES_FIELD_NUMBER, bytes(operation):
                response.responses.add().MergeFromString(operation)
    return response
