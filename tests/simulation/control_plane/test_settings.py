"""Chosen runs in which the operator changes settings."""

from __future__ import annotations

import json
import random

import pytest

from etcray.config.option_table import BLANK_SPEC
from etcray.config.settings import settings_of
from etcray.protocol.goals import Lead
from etcray.protocol.logged_settings import decode, shown_in
from etcray.protocol.spec import ClusterSpec, Hints, Identity, Launch, Settings
from etcray.supervisor.settings import REQUESTS_MAX, Request
from etcray_storage.protocol import versions
from tests.simulation.control_plane.actors import Gateway, Member
from tests.simulation.control_plane.scenario import Scenario
from tests.simulation.control_plane.stored_options import STARTS
from tests.suites import seeds

pytestmark = pytest.mark.slow

GIB = 1 << 30
COUNTS = ["max-txn-ops", "auth-token-ttl", "bcrypt-cost"]


def started(hosts: int = 3) -> Scenario:
    scenario = Scenario(0, hosts)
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


def start_from_stale_disk(scenario: Scenario, missed: dict[str, str], options: dict[str, str]) -> None:
    """The first host misses a start, and is alone at the beginning of the next."""
    stale, *others = scenario.world.hosts
    scenario.start_on(others, missed)
    scenario.run(14)
    assert scenario.world.promises[scenario.cluster_id].options == missed
    scenario.start_on([stale], options)
    scenario.run(5)
    assert not scenario.world.running(Gateway)
    for host in others:
        scenario.world.boot(host)


@pytest.mark.parametrize("name", STARTS)
def test_a_stale_disk_undoes_no_stored_option(name):
    scenario = started()
    start_from_stale_disk(scenario, STARTS[name], {})
    assert settings_of(scenario.first_spec).get(name) != STARTS[name][name]
    scenario.heal()
    assert settings_of(scenario.world.hosts[0].disk.spec)[name] == STARTS[name][name]
    assert scenario.loop.status().launch_changes == ()


def test_the_gateways_follow_the_log_and_a_new_supervisor_restarts_nothing():
    scenario = started()
    start_from_stale_disk(scenario, {"auto-tls": "true", "listen": ":2479"}, {"auto-tls": "true"})
    scenario.heal()
    processes, scenario.loop = set(scenario.world.actors.values()), None
    scenario.heal()
    assert set(scenario.world.actors.values()) == processes
    assert {(one[:8], one[-5:]) for one in scenario.loop.status().endpoints} == {("https://", ":2479")}


def test_a_start_that_weakens_the_logs_settings_says_so_although_its_file_lacks_them():
    scenario = started()
    start_from_stale_disk(
        scenario, STARTS["cert-file"] | STARTS["audit"], {"cert-file": "off", "audit": "off"}
    )
    scenario.world.promises.clear()
    scenario.heal()
    assert scenario.first_spec.launch_changes == ()
    assert scenario.loop.status().launch_changes[-2:] == (
        "warning: because of --cert-file, clients now connect without TLS",
        "warning: because of --audit, requests are no longer audited",
    )


def test_options_that_do_not_fit_the_log_are_refused_and_leave_no_trace():
    scenario = started()
    start_from_stale_disk(scenario, {"history": "false"}, {"audit": "1G"})
    scenario.run(15)
    status = scenario.loop.status()
    assert "--audit cannot be used with --no-history" in status.launch_refusal
    assert (status.serving, scenario.world.running(Gateway)) == (False, [])
    scenario.heal()
    assert settings_of(scenario.loop.spec_store.spec)["audit"] == "off"


def test_a_start_that_never_had_a_quorum_reaches_its_members_and_the_next_start_stores_its_options():
    scenario = started()
    scenario.start_on(scenario.world.hosts[:1], {"election-timeout": "5000"})
    scenario.run(8)
    assert [one.began_with.timing.election_ms for one in scenario.world.running(Member)] == [5000]
    assert scenario.start_on(scenario.world.hosts, {}).timing.election_ms == 5000
    scenario.heal()
    assert {one.began_with.timing.election_ms for one in scenario.world.running(Member)} == {5000}
    assert decode(last(scenario).control.settings).settings.timing.election_ms == 5000
    assert scenario.loop.status().launch_changes == ("--election-timeout is now 5000; it was 600",)
    assert scenario.loop.spec_store.spec.earlier_launches == ()


@pytest.mark.parametrize("seed", seeds(4, long=100))
def test_the_options_of_starts_without_a_quorum_are_stored_in_their_order(seed):
    scenario, draw, wanted = started(), random.Random(seed), {}
    alone = draw.choice(scenario.world.hosts)
    for _ in range(draw.randint(1, 4)):
        options = {name: str(draw.randint(5, 20)) for name in draw.sample(COUNTS, draw.randint(0, 2))}
        scenario.start_on([alone], options)
        scenario.run(draw.choice((0, 1, 6)))
        wanted |= options
    scenario.start_on(scenario.world.hosts, options := {draw.choice(COUNTS): "21"})
    scenario.heal()
    logged = settings_of(shown_in(BLANK_SPEC, last(scenario).control.settings))
    assert logged.items() >= (wanted | options).items()


def test_a_start_without_a_quorum_undoes_no_later_start_of_the_other_hosts():
    scenario = started()
    scenario.start_on(scenario.world.hosts[:1], {"bcrypt-cost": "5"})
    scenario.run(5)
    start_from_stale_disk(scenario, {"bcrypt-cost": "12"}, {})
    scenario.heal()
    assert settings_of(scenario.loop.spec_store.spec)["bcrypt-cost"] == "12"
    (warning,) = scenario.loop.status().launch_changes
    assert warning.endswith("has also started without this disk: --bcrypt-cost")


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
    assert [one.upkeep.quota_bytes for one in scenario.world.running(Member)] == [8 * GIB]
    for host in scenario.world.hosts:
        host.disk.is_read_only = host.is_paused = False
    scenario.heal()
    assert (decode(last(scenario).control.settings).settings.upkeep.quota_bytes, redacted(scenario)) == (
        8 * GIB,
        [],
    )


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("version", [1, 8, 9])
def test_an_old_cluster_with_a_dead_member_rises_to_the_floor_serves_and_heals(version, is_held):
    scenario = started(hosts=4)
    dead = next(one for one in scenario.world.running(Member) if one.host is not scenario.head)
    scenario.stop_as_old_release(version, is_held=is_held)
    scenario.world.hosts.remove(dead.host)
    assert scenario.start_on(scenario.world.hosts, {}).upkeep.cluster_version == version
    for _ in range(15):
        assert last(scenario).version >= versions.FLOOR or not scenario.world.running(Gateway)
        scenario.run(1)
    status = scenario.loop.status()
    assert (status.serving, status.cluster_version, status.is_version_held) == (True, versions.FLOOR, is_held)
    assert dead.id in last(scenario).members.membership.voters
    scenario.heal()
    assert last(scenario).version == (versions.FLOOR if is_held else versions.NEWEST)
    assert dead.id in last(scenario).members.removed
    assert (ask(scenario, history_redact=["/s/"]).refusal, redacted(scenario)) == ("", [b"/s/"])


def test_above_the_floor_the_version_waits_for_the_end_of_a_hold_and_for_the_gateways(monkeypatch):
    scenario = started()
    ask(scenario, hold_cluster_version=True)
    monkeypatch.setattr(versions, "NEWEST", versions.NEWEST + 1)
    scenario.run(10)
    assert last(scenario).version == versions.NEWEST - 1
    ask(scenario, hold_cluster_version=False)
    assert last(scenario).version == versions.NEWEST - 1
    monkeypatch.setattr(Gateway, "supported_version", versions.NEWEST)
    scenario.run(10)
    assert last(scenario).version == versions.NEWEST


def test_every_field_of_the_spec_belongs_to_one_part():
    parts = [name for part in (Identity, Settings, Hints, Launch) for name in part.__struct_fields__]
    assert {name for name in parts if parts.count(name) > 1} == {"launch_id", "launch_changes"}  # logged too
    of_file = {"settings_version", "history_before", "withholds_secrets"}
    assert set(ClusterSpec.__struct_fields__) == {*parts, *of_file}


def test_overrides_outlast_an_earlier_proposal_and_too_many_are_refused():
    scenario = started()
    pause_others(scenario)
    assert "may still be" in ask(scenario, history_redact=["/s/"]).waits_for
    requests = [Request(json.dumps({"quota_prefix": [f"/{one // 2}/=1M"]})) for one in range(REQUESTS_MAX)]
    for request in requests:
        scenario.loop.settings.submit(request)
    scenario.run(3)
    assert [one for one in requests if one.refusal] == requests[-1:]
    pause_others(scenario, False)
    scenario.run(15)
    quotas = decode(last(scenario).control.settings).settings.upkeep.prefix_quotas
    assert (len(quotas), redacted(scenario)) == (REQUESTS_MAX // 2, [b"/s/"])
