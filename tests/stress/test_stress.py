"""A minute of the stress test, and that its checks can fail."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest

from etcray.client import UnavailableError
from etcray_storage.errors import Code
from etcray_storage.protocol.limits import REQUEST_BYTES_MAX
from tests.stress.data import Ledger, check_list, value_for
from tests.stress.plan import draw
from tests.stress.rounds import Round

VALUES = random.Random(1)


@pytest.mark.long(part="scenarios")
@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_a_minute_of_everything_at_once(tmp_path):
    """With the default transport and request size. `.ci/long stress` draws others."""
    plan = draw("2", is_brief=True)
    assert (plan.options["transport"], plan.request_bytes) == ("ray", REQUEST_BYTES_MAX)
    one = Round(plan)
    try:
        one.run(tmp_path, 60)
    finally:
        print(one.report())


def pair(key, value=None):
    return SimpleNamespace(key=key, value=value or value_for(key, 20, VALUES))


def test_another_keys_value_is_noticed():
    check_list([pair(b"a"), pair(b"b")])
    with pytest.raises(AssertionError, match="nobody wrote"):
        check_list([pair(b"a", pair(b"b").value)])


def test_the_ledger_allows_an_unanswered_write_and_notices_a_lost_one():
    ledger, old, acknowledged, unanswered = Ledger(), pair(b"a"), pair(b"a"), pair(b"a")
    for one in (old, acknowledged):
        with ledger.writing({b"a": one.value}):
            pass
    with pytest.raises(UnavailableError), ledger.writing({b"a": unanswered.value}):
        raise UnavailableError(Code.UNAVAILABLE, "lost")
    ledger.check([acknowledged])
    ledger.check([unanswered])
    for found in ([old], []):
        with pytest.raises(AssertionError, match="lost its acknowledged write"):
            ledger.check(found)
