"""A fitted model: what work costs in each role, and where that was measured."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from etcray_bench.errors import LaboratoryError

ROLES: Final = ("generator", "gateway", "leader", "follower", "tables", "history", "ray")
"""`tables` is the background thread of each member. `ray` is Ray's own processes and the supervisor."""

REQUEST_OVERHEAD_BYTES: Final = 24
"""The key of the load generator and the encoding, besides the value."""

CROWDING_MAX: Final = 4.0

BUILT_IN: Final = Path(__file__).with_name("model.json")


class Cost(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """CPU seconds for each unit of work. `batch`, `request` and `byte` are of writes."""

    second: float = 0.0
    call: float = 0.0
    """A member's message to a peer with its response; or one exchange on a client's connection."""
    batch: float = 0.0
    request: float = 0.0
    byte: float = 0.0
    read_batch: float = 0.0
    """For a gateway, the cost of the two calls that a batch of reads takes with three members. For a
    follower, the cost of the call that checks its term."""
    read: float = 0.0
    read_byte: float = 0.0


class Costs(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The costs of one transport."""

    roles: dict[str, Cost]
    sync_seconds: float
    sync_seconds_per_byte: float
    network_seconds: float = 0.0
    """The time of one message between two processes, beyond their CPU time."""
    overlap: float = 0.0
    """The share of the CPU time for calls and batches that no request waits for."""
    crowding: float = 0.0
    """The share by which a call or a batch costs more if every core is taken when it arrives."""
    ranges: dict[str, tuple[float, float]] = {}
    """The least and the most of each variable among the points of the fit."""
    error: float = 0.0
    """The median relative error of the throughput at these points."""


class Model(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    format: int = 1
    machine: str
    """A description of the machine on which it was fitted."""
    cores: int
    transports: dict[str, Costs]

    def encode(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self)) + b"\n"

    @classmethod
    def read(cls, path: Path) -> Model:
        """Raises LaboratoryError."""
        try:
            model = msgspec.json.decode(path.read_bytes(), type=cls)
        except OSError as error:
            raise LaboratoryError(f"{path} cannot be read: {error.strerror}") from error
        except msgspec.DecodeError as error:
            raise LaboratoryError(f"{path} is not a model of `etcray experiment fit`: {error}") from error
        if model.format != 1:
            raise LaboratoryError(f"{path} has format {model.format}, and this etcray reads 1. Fit it again")
        for transport, costs in model.transports.items():
            numbers = [costs.sync_seconds, costs.sync_seconds_per_byte, costs.network_seconds]
            numbers += [costs.overlap, costs.crowding / CROWDING_MAX]
            numbers += [number for cost in costs.roles.values() for number in msgspec.structs.astuple(cost)]
            if set(costs.roles) != set(ROLES) or not all(0 <= number <= 1 for number in numbers):
                raise LaboratoryError(f"{path}: {transport} lacks a role, or has a cost that is out of range")
        return model
