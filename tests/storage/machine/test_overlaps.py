"""Ranges overlap much only if one key is in many of them."""

import random

from etcray_storage.machine.plain import OVERLAPS_MAX, overlap_much

KEYS = [bytes([letter]) for letter in b"abcdefgh"]


def test_the_depth_of_generated_ranges_decides():
    verdicts = set()
    for seed in range(300):
        rng = random.Random(seed)
        ranges = [(rng.choice(KEYS), rng.choice([*KEYS, b"", b"\0"])) for _ in range(rng.randrange(120))]
        depth = max(
            sum(
                key == first if not end else first <= key and (key < end or end == b"\0")
                for first, end in ranges
            )
            for key in KEYS
        )
        assert overlap_much(ranges) == (depth > OVERLAPS_MAX), seed
        verdicts.add(depth > OVERLAPS_MAX)
    assert verdicts == {False, True}
