"""The options and sizes of one round."""

from __future__ import annotations

import math
import random
from dataclasses import dataclass

from etcray_storage.protocol.limits import KIB, MIB, REQUEST_BYTES_MAX

ENVELOPE_BYTES = 64
"""What a put's request needs beside its key and value, at most."""


@dataclass(frozen=True)
class Plan:
    seed: str
    options: dict[str, object]
    """Of `etcray up`, without their dashes."""
    request_bytes: int
    txn_ops: int
    small_keys: int
    data_bytes: int
    """Of the medium and large values: at least three times the cache."""
    long_keys_bytes: int
    """Of one burst of long keys."""

    def arguments(self) -> list[str]:
        return [f"--{name}={value}" for name, value in self.options.items()]


def draw(seed: str, is_brief: bool = False) -> Plan:
    """`is_brief`: small enough to be loaded within seconds, and patient enough to share two cores."""
    rng = random.Random(seed)
    cache_bytes = rng.choice([0, 1 * MIB, 8 * MIB] + ([] if is_brief else [32 * MIB, 128 * MIB]))
    request_bytes = rng.choice([REQUEST_BYTES_MAX] * 3 + [256 * KIB, 10 * MIB])
    txn_ops = rng.choice([128, 128, 1_024])
    options: dict[str, object] = {
        "nodes": 3 if is_brief else rng.choice([1, 3, 3, 3]),
        "gateways": rng.choice([1, 2, 3]),
        "transport": rng.choice(["ray", "ray", "direct"]),
        "durability": rng.choice(["synced", "synced", "written"]),
        "cache-bytes": cache_bytes,
        "max-request-bytes": request_bytes,
        "max-txn-ops": txn_ops,
        "quota-backend-bytes": "16G",
        "history-retention-bytes": rng.choice(["off", "1G"]),
        "audit": rng.choice(["off", "16M"]),
        "election-timeout": 3_000 if is_brief else rng.choice([600, 600, 3_000]),
    }
    if rng.random() < 0.25:
        options["tune"] = rng.choice(
            ["gateway_batch_bytes=8388608", "append_bytes=8388608", "append_bytes=4096"]
        )
    small_keys = rng.choice([5_000] if is_brief else [5_000, 20_000, 100_000])
    long_keys_bytes = rng.choice([100 * MIB] if is_brief else [100 * MIB, 200 * MIB])
    return Plan(
        seed, options, request_bytes, txn_ops, small_keys, max(3 * cache_bytes, 24 * MIB), long_keys_bytes
    )


def size_up_to(rng: random.Random, least: int, most: int) -> int:
    """Uniform in its logarithm, and often exactly the most."""
    if rng.random() < 0.25:
        return most
    return min(most, int(math.exp(rng.uniform(math.log(least), math.log(most)))))
