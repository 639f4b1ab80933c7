"""Whatever rests on a lease ends when a restored cluster answers its renewal."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcray.client import LeaseLostError
from etcray.client.core import calls
from etcray.testing import LocalServer
from etcray_storage.lineage import first_revision
from tests.waiting import wait_for

pytestmark = pytest.mark.slow


def test_restored_leases_are_lost_and_their_keys_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    def as_restored(answer, decode=calls.keep_alive_answer):
        renewed = decode(answer)
        return replace(renewed, cluster_id=1, revision=first_revision(renewed.revision, 0))

    with LocalServer() as server:
        kv = server.client()
        queue = kv.queue("q", ttl=4)
        queue.put(1)
        held = [
            queue.get(timeout=30),
            kv.lock("/held/lock", ttl=4).__enter__(),
            kv.semaphore("s", 1, ttl=4).acquire(),
            kv.election("/held/election", ttl=4),
            kv.session(ttl=4).__enter__(),
        ]
        held[3].campaign("me")
        kv.put("/held/key", "", lease=held[4].lease)
        keys = [pair.key for pair in kv.get_prefix("/") if pair.lease and b".etcray/" not in pair.key]
        assert len(keys) >= len(held)
        monkeypatch.setattr(calls, "keep_alive_answer", as_restored)
        with pytest.raises(LeaseLostError):
            kv.lease(600).keep_alive_once()
        wait_for(lambda: all(kv.get(key) is None for key in keys) or None, "the keys to expire")
        assert queue.get(timeout=30).value == 1
