"""The rules of the diagnosis hold for any list of conditions."""

from __future__ import annotations

import graphlib
import random
import re

import pytest
from msgspec.structs import replace

from etcray.cli.cluster.screen import alarm_lines, condition_changes, describe
from etcray.health import advice, causes, kinds, rules
from etcray.health.diagnosis import Service, diagnose, explain
from etcray.health.supervised import conclude
from etcray.protocol.status import ClusterStatus, GatewayReport, MemberReport, SupervisorReport
from tests.suites import seeds

HOSTS = {"member1": "a", "member2": "b", "member3": "c", "gateway": "c", "": ""}
OF_OUTAGES = [*causes.EXPLAINED_BY, *advice.WAITS_FOR, *(kind for pair in advice.STEPS for kind in pair)]
STOPS_MACHINES = re.compile(r"(?i)ray stop\b|restart ray|systemctl (stop|restart)|reboot|etcray down")
TAKES_A_MEMBER = re.compile(r"etcray (restart|down|member remove)|Remove the wrong member")
MAKES_A_CLUSTER = re.compile(r"(?i)new cluster|start one|run `etcray up`")
NEEDS_A_QUORUM = re.compile(r"etcray (compact|config set|move-leader|delete|resize|restart)|alarm disarm")


def generated(seed):
    rng = random.Random(seed)
    for _ in range(100):
        found = []
        for kind in rng.choices([*OF_OUTAGES, *kinds.KINDS.values()], k=rng.randrange(12)):
            subject = rng.choice(list(HOSTS))
            one = kind.found("", subject, HOSTS[subject], peers=rng.sample(list(HOSTS)[:3], rng.randrange(3)))
            if kind is kinds.CORRUPT:
                one = kind.found("", "member4", "d")
            if kind is kinds.HOST_DOWN:
                one = rules.host_down(rng.choice("abc"))
            found.append(
                replace(one, severity=kinds.INFO) if kind.grace_seconds and rng.random() < 0.5 else one
            )
        if rng.random() < 0.1:
            found.append(replace(kinds.MEMBER_DOWN.found(), name="OfALaterRelease", cause="AlsoLater"))
        yield found


def holds(found, *wanted):
    return any(kind.among(found) for kind in wanted)


def test_no_kind_explains_itself():
    graph = {kind: [cause for cause, _ in rows] for kind, rows in causes.EXPLAINED_BY.items()}
    assert set(graphlib.TopologicalSorter(graph).static_order()) >= graph.keys()


@pytest.mark.parametrize("seed", seeds(5, long=300))
def test_every_hidden_condition_has_a_cause_that_is_shown(seed):
    for found in generated(seed):
        conditions, diagnosis = explain(found), diagnose(found)
        shown = [*diagnosis.causes, *diagnosis.others]
        assert sorted([*shown, *diagnosis.consequences], key=conditions.index) == list(conditions)
        assert {(one.name, one.subject) for one in conditions} == {(one.name, one.subject) for one in found}
        for one in diagnosis.consequences:
            assert all(root in shown and root.needs_person for root in causes.roots_of(one, conditions))
            assert kinds.KINDS[one.cause].among(conditions)
        assert bool(diagnosis.step) == bool(diagnosis.causes) == any(one.needs_person for one in conditions)
        assert explain(conditions) == conditions
        assert diagnose(replace(one, cause="") for one in conditions) == diagnosis, "as from an older release"
        assert diagnosis.service is not Service.YES or kinds.serves(found)


@pytest.mark.parametrize("seed", seeds(5, long=300))
def test_advice_is_safe_in_the_state_in_which_it_is_given(seed):
    for found in generated(seed):
        diagnosis = diagnose(found)
        text = "\n".join([diagnosis.step, *(one.advice for one in diagnosis.others)])
        has_quorum = not holds(found, kinds.NO_QUORUM, kinds.NO_LEADER)
        is_outage = not has_quorum or holds(found, kinds.HOST_DOWN, kinds.MEMBER_DOWN, kinds.MEMBER_STALLED)
        assert not (is_outage and TAKES_A_MEMBER.search(text))
        # An outdated launcher can only be replaced by a planned stop.
        assert not STOPS_MACHINES.search(text.replace(kinds.LAUNCHER_OUTDATED.advice, ""))
        assert not MAKES_A_CLUSTER.search(text)
        # These begin with a remedy that needs no quorum, and may be what brings one back.
        rest = text.replace(kinds.NO_SPACE.advice, "").replace(kinds.MEMORY_NEARLY_FULL.advice, "")
        assert has_quorum or not NEEDS_A_QUORUM.search(rest)
        assert holds(found, kinds.NO_QUORUM) or "recover" not in text


def test_a_broken_link_is_hidden_only_if_all_its_peers_are_down():
    down = kinds.MEMBER_DOWN.found("", "member3")
    for peers, cause in ((["member3"], "MemberDown"), (["member2", "member3"], ""), ([], "MemberDown")):
        found = explain([down, kinds.LINK_BROKEN.found("", "member1", peers=peers)])
        assert kinds.LINK_BROKEN.among(found)[0].cause == cause


def test_a_corrupt_member_is_removed_only_while_no_other_is_down():
    corrupt = kinds.CORRUPT.found("", "member1", "a")
    assert diagnose([corrupt, kinds.MEMBER_DOWN.found("", "member1", "a")]).step == corrupt.advice
    assert "member2" in diagnose([corrupt, kinds.MEMBER_DOWN.found("", "member2", "b")]).step


def test_the_head_is_not_asked_for_while_it_answers():
    unknown = kinds.UNKNOWN.found("", kinds.SUPERVISOR)
    member = kinds.MEMBER_DOWN.found("", "member1", "a")
    for others in ([], [member], [member, kinds.NO_QUORUM.found()], [member, rules.host_down("a")]):
        found = [kinds.SUPERVISOR_DOWN.found(), unknown, *others]
        assert "Ray's head" in diagnose(found).step
        diagnosis = diagnose(advice.while_head_answers(found))
        assert "head" not in "".join([diagnosis.step, *(one.advice for one in diagnosis.others)])
        assert "part of the cluster cannot be checked" in diagnosis.hidden


def test_without_any_answer_the_state_is_unknown():
    diagnosis = diagnose([], is_observed=False)
    assert (diagnosis.service, diagnosis.state) == (Service.UNKNOWN, "is in an unknown state")


def test_the_rows_of_silent_actors_do_not_repeat_their_last_report():
    common = {"phase": "serving", "problem": "", "restarts": 0, "process_id": 1, "ray_node": ""}
    silent = common | {"silent_seconds": 12, "node": "b", "unreachable": "cannot reach it: open the ports"}
    status = ClusterStatus(
        name="c",
        cluster_id=1,
        serving=True,
        ready=True,
        leader=2,
        endpoints=(),
        members=(MemberReport(name="member2", id=2, role="leader", data_directory="", **silent),),
        gateways=(GatewayReport(name="gateway", index=0, endpoint="b:1", **silent),),
        history=None,
        supervisor=SupervisorReport(process_id=1, ray_node=""),
    )
    found = [kinds.NO_QUORUM.found(), kinds.MEMBER_DOWN.found("", "member2", "b"), rules.host_down("b")]
    status = conclude(status, found)
    lines = describe(status, "")
    assert lines[:2] == [
        "cluster c (1) does not serve here, because no quorum answers; no leader",
        "cause: host b does not answer (HostDown)",
    ]
    assert lines[2].startswith("next: Bring back b, ")
    assert status.members[0].role == "unknown"
    assert not re.search("leader|serving|ports", "\n".join(lines[1:]))
    assert [line for line, _ in alarm_lines(found)] == lines[1:3]
    assert condition_changes([], found) == [
        f"warning: HostDown on b: host b does not answer. {lines[2].removeprefix('next: ')}"
    ]
