"""Without the supervisor, gateways find a copy that answers, and the leader lets one copy be active."""

import asyncio
from contextlib import closing

import pytest

from etcray.gateway import history_channel
from etcray.gateway.api.sql import NoCopyError
from etcray.gateway.history_copies import HistoryCopies
from etcray.history import active_role
from etcray.member.feeds import lease_grants
from etcray.member.feeds.lease_grants import LeaseGrants
from etcray.protocol.active_lease import ActiveClaim, Rank, Verdict
from etcray.protocol.history import encode
from etcray.protocol.methods import Kind
from etcray.protocol.spec import BackupPlan
from etcray_storage.backup.manifests import read_backups
from tests.history.test_copies import A, B, copies  # noqa: F401
from tests.waiting import wait_for, wait_for_async


def decide(grants, copy, rank, now, *, is_holding=False):
    return grants.decide(copy, ActiveClaim(rank, is_holding, now), now)


def test_a_new_leader_only_renews_and_a_lease_moves_only_after_it_has_ended():
    grants = LeaseGrants(2, 0.0)
    assert decide(grants, 2, Rank.STANDBY, 1.0) is Verdict.UNDECIDED
    assert decide(grants, 0, Rank.CHOSEN, 2.0, is_holding=True) is Verdict.RENEWED
    assert decide(grants, 2, Rank.STANDBY, 8.5) is Verdict.TAKEN
    assert decide(grants, 2, Rank.STANDBY, 9.0) is Verdict.GRANTED
    assert decide(grants, 3, Rank.STANDBY, 9.5) is Verdict.TAKEN

    assert decide(grants, 0, Rank.CHOSEN, 10.0) is Verdict.TAKEN
    assert decide(grants, 2, Rank.STANDBY, 10.1, is_holding=True) is Verdict.TAKEN
    assert grants.decide(2, ActiveClaim(Rank.NONE, False, 8.0), 10.2) is Verdict.TAKEN  # delayed
    assert decide(grants, 0, Rank.CHOSEN, 10.3) is Verdict.TAKEN
    assert decide(grants, 2, Rank.NONE, 10.4) is Verdict.TAKEN
    assert decide(grants, 0, Rank.CHOSEN, 10.5) is Verdict.GRANTED


def test_no_standby_takes_over_beside_a_running_copy_that_makes_no_claims():
    grants = LeaseGrants(2, 0.0)
    grants.record(0, 20.0)
    assert decide(grants, 2, Rank.STANDBY, 21.0) is Verdict.TAKEN
    assert decide(grants, 2, Rank.STANDBY, 31.0) is Verdict.GRANTED


@pytest.mark.slow
def test_a_standby_makes_the_backups_while_the_active_copy_is_cut_off(copies, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(active_role, "SILENT_SECONDS", 0.0)
    monkeypatch.setattr(active_role, "CLAIM_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(active_role, "LEASE_SECONDS", 0.5)
    monkeypatch.setattr(lease_grants, "LEASE_SECONDS", 0.5)
    monkeypatch.setattr(lease_grants, "CLAIM_SECONDS", 1.0)
    monkeypatch.setattr("etcray.history.maintenance.backup_schedule.CONTINUOUS_SECONDS", 0.1)
    shared = tmp_path / "backups"
    copies.settings["backups"] = BackupPlan(directory=str(shared), every_seconds=3600, is_continuous=True)
    first, second = copies.start(A), copies.start(B)

    def is_entitled(one):
        return one._role.wait_until_entitled(0.0, lambda: False)

    def backs_up(one):
        copies.put(b"/a", b"1")
        revision = copies.cluster.leader().status().revision
        wait_for(lambda: (made := one.status().backup) and made.revision == revision, "a backup")
        assert read_backups(shared)[0][-1].revision == revision

    backs_up(first)
    links = first._links._links
    first.set_links({})
    wait_for(lambda: is_entitled(second), "the standby to take over")
    assert not is_entitled(first)
    backs_up(second)
    first.set_links(links)
    wait_for(lambda: is_entitled(first), "the chosen copy to take over again")
    assert second.status().backup is None
    backs_up(first)


class Link:
    """A copy that answers every query with its name, while it runs."""

    problem = ""

    def __init__(self, name):
        self.name, self.runs = name, asyncio.Event()
        self.runs.set()

    async def call(self, kind, request):
        await self.runs.wait()
        return encode(self.name.encode()) if kind == Kind.QUERY else b""

    def close(self):
        pass


def test_a_query_goes_to_a_copy_that_answers_or_fails_with_the_cause(monkeypatch):
    monkeypatch.setattr(history_channel, "PROBE_SECONDS", 0.02)

    async def connect(handle):
        return handle

    async def run():
        first, second = Link(A), Link(B)
        with closing(HistoryCopies(connect)) as channel:
            channel.set_usable({B: second, A: first})
            channel.set_active(first)
            assert await channel.query(b"") == A.encode()
            first.runs.clear()
            assert await channel.query(b"") == B.encode()
            second.runs.clear()
            with pytest.raises(NoCopyError, match=r"history-2: no answer for .*; history: no answer for"):
                await channel.query(b"")
            first.runs.set()
            await wait_for_async(lambda: not channel._links[first].problem, "the answer to a probe")
            assert await channel.query(b"") == A.encode()

            channel.set_usable({A: first})  # the other may miss an erasure
            first.runs.clear()
            second.runs.set()
            with pytest.raises(NoCopyError):
                await channel.query(b"")

    asyncio.run(asyncio.wait_for(run(), 60))
