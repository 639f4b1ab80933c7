"""The conditions of a transaction, written as comparisons: `Version("a") == 0`, `Value("a") < b"m"`.

A comparison of these objects makes a condition; it does not answer True or False. All conditions
of a transaction must hold, and they are judged against the state before it. A key that does not
exist has version, revisions and lease 0, and fails every comparison of its value, even `!=`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final, Generic, TypeVar

from etcray.client.core.leases import LeaseOrId, id_of
from etcray.client.values import Data, key_interval, to_bytes
from etcray_storage.proto import rpc_pb2

Operand = TypeVar("Operand", int, Data, LeaseOrId)

_EQUAL: Final = rpc_pb2.Compare.CompareResult.EQUAL
_GREATER: Final = rpc_pb2.Compare.CompareResult.GREATER
_LESS: Final = rpc_pb2.Compare.CompareResult.LESS
_NOT_EQUAL: Final = rpc_pb2.Compare.CompareResult.NOT_EQUAL


class Condition:
    """A transaction condition, created by comparing a `Target` with a value."""

    def __init__(self, message: rpc_pb2.Compare) -> None:
        self.message = message

    def __bool__(self) -> bool:
        raise TypeError("a condition is evaluated by the server: pass it to compare()")


class Target(ABC, Generic[Operand]):
    """A property of a key, or of every key of a range (then each of them must satisfy it)."""

    __hash__ = None  # type: ignore[assignment]  # == makes a Condition, so equality cannot be hashed

    def __init__(
        self, key: Data, range_end: Data | None = None, *, prefix: bool = False, from_key: bool = False
    ) -> None:
        self._key, self._range_end = key_interval(key, range_end, prefix=prefix, from_key=from_key)

    @abstractmethod
    def _message(self, operand: Operand) -> rpc_pb2.Compare:
        """The `Compare` message for this operand, without keys and operator."""

    def _condition(self, result: rpc_pb2.Compare.CompareResult, operand: Operand) -> Condition:
        message = self._message(operand)
        message.result = result
        message.key = self._key
        message.range_end = self._range_end
        return Condition(message)

    def __eq__(self, operand: Operand) -> Condition:  # type: ignore[override]
        return self._condition(_EQUAL, operand)

    def __ne__(self, operand: Operand) -> Condition:  # type: ignore[override]
        return self._condition(_NOT_EQUAL, operand)

    def __gt__(self, operand: Operand) -> Condition:
        return self._condition(_GREATER, operand)

    def __lt__(self, operand: Operand) -> Condition:
        return self._condition(_LESS, operand)


class Value(Target[Data]):
    """Comparison target: the key's value, compared bytewise."""

    def _message(self, operand: Data) -> rpc_pb2.Compare:
        return rpc_pb2.Compare(target=rpc_pb2.Compare.VALUE, value=to_bytes(operand))


class Version(Target[int]):
    """Comparison target: the number of writes since the key was created; 0 if it does not exist."""

    def _message(self, operand: int) -> rpc_pb2.Compare:
        return rpc_pb2.Compare(target=rpc_pb2.Compare.VERSION, version=operand)


class CreateRevision(Target[int]):
    """Comparison target: the revision that created the key."""

    def _message(self, operand: int) -> rpc_pb2.Compare:
        return rpc_pb2.Compare(target=rpc_pb2.Compare.CREATE, create_revision=operand)


class ModRevision(Target[int]):
    """Comparison target: the revision of the key's last write, as used for optimistic updates."""

    def _message(self, operand: int) -> rpc_pb2.Compare:
        return rpc_pb2.Compare(target=rpc_pb2.Compare.MOD, mod_revision=operand)


class Lease(Target[LeaseOrId]):
    """Comparison target: the lease that the key is attached to; 0 for none."""

    def _message(self, operand: LeaseOrId) -> rpc_pb2.Compare:
        return rpc_pb2.Compare(target=rpc_pb2.Compare.LEASE, lease=id_of(operand))
