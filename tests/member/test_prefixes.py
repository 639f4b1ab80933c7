"""The leader tells which redacted prefixes match no key."""

from __future__ import annotations

import random
from pathlib import Path

from etcray.member.reads.prefixes import unmatched
from etcray.protocol.methods import Kind
from tests.member.local_cluster import LocalCluster


def test_a_prefix_is_unmatched_if_the_store_has_keys_and_none_begins_with_it(tmp_path: Path) -> None:
    draw, keys = random.Random(1), []

    def text() -> str:
        return "".join(draw.choices("/0a\x7f\xff", k=draw.randint(1, 3)))

    with LocalCluster(tmp_path, 1) as cluster:
        cluster.open_session(3)
        (member,) = cluster.board.members.values()
        for sequence in range(1, 20):
            prefixes = [text() for _ in range(64)]
            expected = [one for one in prefixes if keys and not any(key.startswith(one) for key in keys)]
            assert unmatched(prefixes, lambda request: member.call(Kind.READ, request)) == expected
            keys.append(text())
            cluster.put(3, sequence, keys[-1].encode(), b"value")
