"""Chosen runs in which the operator changes settings."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from etcray.protocol.goals import Lead
from etcray.protocol.logged_settings import upkeep_in
from etcray.protocol.spec import DEFAULT_UPKEEP
from etcray.supervisor.settings import Request
from etcray_storage import versions
from tests.simulation.control_plane.actors import Gateway, Member
from tests.simulation.control_plane.scenario import Scenario

GIB = 1 << 30


def started(**upkeep) -> Scenario:
    scenario = Scenario(0, 3)
    scenario.upkeep = replace(DEFAULT_UPKEEP, **upkeep)
    scenario.up()
    scenario.heal()
    return scenario


def ask(scenario: Scenario, **options) -> Request:
    scenario.loop.settings.submit(request := Request(json.dumps(options)))
    scenario.run(10)
    return request


def last(scenario: Scenario):
    return scenario.world.acknowledged[scenario.cluster_id][-1]


def redacted(scenario: Scenario) -> list[bytes]:
    return [one.key for one in last(scenario).control.erasures if one.is_in_force]


def pause_others(scenario: Scenario, is_paused: bool = True) -> None:
    for host in scenario.world.hosts:
        host.is_paused = is_paused and host.node != scenario.world.own_node


def test_a_supervisor_that_finds_only_the_launchs_spec_keeps_a_redaction():
    scenario = started()
    assert ask(scenario, history_redact=["/s/"]).lines == ["--history-redact is now /s/; it was not set"]
    scenario.world.boot(new := scenario.world.add_host())
    scenario.loop, scenario.world.own_node = None, new.node
    pause_others(scenario)
    scenario.run(8)
    assert scenario.loop.spec_store.spec.history.redact == ()
    pause_others(scenario, False)
    scenario.heal()
    assert (redacted(scenario), scenario.loop.spec_store.spec.history.redact) == ([b"/s/"], ("/s/",))


@pytest.mark.parametrize("is_paused", [False, True])
def test_without_a_quorum_a_quota_takes_effect_and_other_settings_wait(is_paused):
    scenario = started()
    others = [one for one in scenario.world.running(Member) if one.node != scenario.world.own_node]
    scenario.pursue(Lead(others[0].id), 5.0)
    scenario.run(6)
    pause_others(scenario, is_paused)
    for member in () if is_paused else others:
        member.host.disk.is_read_only, member.is_alive = True, False
    scenario.run(8)
    waiting = ask(scenario, history_redact=["/s/"])
    assert (waiting.done.is_set(), waiting.waits_for) == (False, "nothing was changed: there is no quorum")
    waiting.done.set()
    quota = ask(scenario, quota_backend_bytes=8 * GIB)
    assert (quota.done.is_set(), quota.refusal) == (True, "")
    assert "only in cluster.json until there is a quorum" in quota.lines[-1]
    assert [one.cluster.upkeep.quota_bytes for one in scenario.world.running(Member)] == [8 * GIB]
    for host in scenario.world.hosts:
        host.disk.is_read_only = host.is_paused = False
    scenario.heal()
    assert (upkeep_in(last(scenario).control.settings).quota_bytes, redacted(scenario)) == (8 * GIB, [])


def test_a_held_version_refuses_changes_and_says_how_to_raise_it():
    scenario = started(cluster_version=7, is_version_held=True)
    assert (
        "is held back. `etcray config set cluster-version=" in ask(scenario, history_redact=["/s/"]).refusal
    )
    assert (last(scenario).version, scenario.loop.spec_store.spec.history.redact) == (7, ())
    assert not ask(scenario, cluster_version=versions.NEWEST).refusal
    assert ask(scenario, history_redact=["/s/"]).done.is_set()
    assert (last(scenario).version, redacted(scenario)) == (versions.NEWEST, [b"/s/"])


def test_the_version_rises_only_once_the_gateways_support_it_too(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(Gateway, "supported_version", 1)
    scenario = started(cluster_version=7, is_version_held=True)
    ask(scenario, hold_cluster_version=False)
    assert "waits for the upgrade of gateway" in ask(scenario, history_redact=["/s/"]).refusal
    assert last(scenario).version == 7
    monkeypatch.undo()
    scenario.run(10)
    assert last(scenario).version == versions.NEWEST
