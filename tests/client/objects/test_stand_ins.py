"""A reader whose clock is far ahead, among keys with deadlines and keys with stand-ins."""

import random
from types import SimpleNamespace

import pytest

from etcray.client.core import expiry
from etcray_storage.protocol import deadlines


@pytest.mark.parametrize("seed", range(20))
def test_an_overdue_stand_in_hides_no_key_with_a_deadline(seed, monkeypatch):
    rng = random.Random(seed)
    bare = [deadlines.at(ms) for ms in rng.sample(range(1, 100), rng.randrange(6))]
    stand_ins = [deadlines.at(ms) for ms in rng.sample(range(100, 200), rng.randrange(1, 4))]

    def send(_, lease):
        yield from ()
        return SimpleNamespace(ttl=-deadlines.has_passed(lease, 50), granted_ttl=int(lease in stand_ins))

    monkeypatch.setattr(expiry.calls, "time_to_live", lambda lease, _: lease)
    monkeypatch.setattr(expiry.steps, "send", send)
    pairs = [SimpleNamespace(lease=lease) for lease in bare + stand_ins]
    reading = expiry.unexpired(SimpleNamespace(wall_ns=lambda: 10**12), pairs)
    with pytest.raises(StopIteration) as end:
        next(reading)
    assert [pair.lease for pair in end.value.value] == [one for one in bare if one > deadlines.at(50)]
