"""Watchers that start at a past revision do not wait for an unresponsive member."""

import asyncio
from itertools import islice

import pytest

from etcray import Client
from etcray.protocol.methods import Kind
from tests.gateway.metrics.served_cluster import ServedCluster

pytestmark = pytest.mark.slow

VALUES = [bytes([number]) * 600_000 for number in range(6)]
"""Several reads of the past."""


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Here no time-out helps out, and nobody is forgiven."""
    monkeypatch.setattr("etcray.gateway.watch.feed.HISTORY_TIMEOUT_SECONDS", 3600.0)
    monkeypatch.setattr("etcray.gateway.watch.feed.AVOID_SECONDS", 3600.0)
    with ServedCluster(tmp_path) as served:
        with Client(served.address) as client:
            for value in VALUES:
                client.put("key", value)
        yield served


def watched(cluster):
    with Client(cluster.address) as client, client.watch("key", start_revision=1) as events:
        return [event.kv.value for event in islice(events, len(VALUES))]


async def never():
    await asyncio.Event().wait()


def test_silent_followers_are_asked_once(cluster):
    asked = []
    for member in cluster.followers():
        link = cluster._streams.by_member[member]
        link.call = lambda kind, _, member=member: (
            (kind is Kind.PAST_EVENTS and asked.append(member)) or never()
        )
    assert watched(cluster) == VALUES
    assert sorted(asked) == sorted(cluster.followers())


def test_past_events_are_served_when_no_member_answers_status_calls(cluster, monkeypatch):
    # The client's watch asks for a leader, of which a status would be the only proof.
    monkeypatch.setattr("etcray.gateway.dispatch.dispatcher.LEADER_CONFIRMED_SECONDS", 3600.0)
    for link in cluster._streams.by_member.values():

        async def slowly(kind, request, call=link.call):
            if kind is Kind.STATUS:
                await never()
            if kind is Kind.PAST_EVENTS:
                await asyncio.sleep(0.7)
            return await call(kind, request)

        link.call = slowly
    assert watched(cluster) == VALUES


def test_past_events_are_served_when_every_read_takes_longer_than_the_timeout(cluster, monkeypatch):
    monkeypatch.setattr("etcray.gateway.watch.feed.HISTORY_TIMEOUT_SECONDS", 0.1)
    for link in cluster._streams.by_member.values():

        async def slowly(kind, request, call=link.call):
            if kind is Kind.PAST_EVENTS:
                await asyncio.sleep(0.5)
            return await call(kind, request)

        link.call = slowly
    assert watched(cluster) == VALUES
