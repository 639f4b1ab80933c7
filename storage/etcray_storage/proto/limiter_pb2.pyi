from etcray_storage.proto import rpc_pb2 as _rpc_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AdmitRequest(_message.Message):
    __slots__ = ("key", "rate", "period_ms", "cost", "patience_ms", "slack_ms", "waiter", "waited_ms")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    PATIENCE_MS_FIELD_NUMBER: _ClassVar[int]
    SLACK_MS_FIELD_NUMBER: _ClassVar[int]
    WAITER_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    rate: int
    period_ms: int
    cost: int
    patience_ms: int
    slack_ms: int
    waiter: int
    waited_ms: int
    def __init__(self, key: _Optional[bytes] = ..., rate: _Optional[int] = ..., period_ms: _Optional[int] = ..., cost: _Optional[int] = ..., patience_ms: _Optional[int] = ..., slack_ms: _Optional[int] = ..., waiter: _Optional[int] = ..., waited_ms: _Optional[int] = ...) -> None: ...

class AdmitResponse(_message.Message):
    __slots__ = ("header", "window", "time_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    window: bytes
    time_ms: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., window: _Optional[bytes] = ..., time_ms: _Optional[int] = ...) -> None: ...
