"""For each fault, the first lines of `etcray status` are true, and their advice ends the outage."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

import pytest

from etcray.health.advice import CHECK_SUPERVISOR
from tests.health.first_lines import FirstLines, first_lines, follow
from tests.simulation.control_plane.actors import Gateway, History, Member
from tests.simulation.control_plane.outages import Outage
from tests.suites import seeds

pytestmark = pytest.mark.slow

READY = "is ready"
NO_QUORUM = "does not serve here, because no quorum answers"
HEALING_SECONDS = 200


class Fault(NamedTuple):
    title: str
    strike: Callable[[Outage], object]
    state: str
    cause: str
    """The second line of the status, with N for a number of seconds."""
    others: tuple[str, ...] = ()
    hosts: int = 3
    voters: int = 3
    seconds: int = 15
    """How long after the fault the operator looks."""
    does_commit_anyway: bool = False
    """The members have a quorum, although the status says that the store does not serve."""
    then: str = ""
    """The cause that remains once the first advice has been followed."""


def off(*numbers: int) -> str:
    return "; ".join(f"host host{number} does not answer" for number in numbers) + " (HostDown)"


def hang(kind: type) -> Callable[[Outage], None]:
    return lambda outage: setattr(outage.on(2, kind), "trouble", "hung")


def crash(kind: type) -> Callable[[Outage], None]:
    return lambda outage: outage.crashing.update(host2=kind)


def hang_gateways(outage: Outage) -> None:
    for gateway in outage.world.running(Gateway):
        gateway.trouble = "hung"


def lose_leaders_host(outage: Outage) -> None:
    outage.lead_from(2)
    outage.cut_power(2, 3)


def pause_leader_and_follower(outage: Outage) -> None:
    outage.lead_from(2)
    outage[2].is_paused = outage[3].is_paused = True


def break_one_link(outage: Outage) -> None:
    outage.lead_from(1)
    outage.break_links(2, 3)


def lose_host_during_resize(outage: Outage) -> None:
    outage.grow(5)
    outage.run(2)
    outage.cut_power(3)


# fmt: off
FAULTS = (
    Fault("one host of three is off", lambda o: o.cut_power(3), READY, off(3)),
    Fault("it has been off for long", lambda o: o.cut_power(3), READY, off(3), seconds=90),
    Fault("one host of five is off", lambda o: o.cut_power(3), READY, off(3), hosts=5, voters=5),
    Fault("two hosts of five are off", lambda o: o.cut_power(2, 4), READY, off(2, 4), hosts=5, voters=5),
    Fault("one host is lost with its disk", lambda o: o.lose(2), READY, off(2), seconds=60),
    Fault("two hosts of three are off", lose_leaders_host, NO_QUORUM, off(2, 3)),
    Fault("they have been off for long", lose_leaders_host, NO_QUORUM, off(2, 3), seconds=90),
    Fault("three hosts of five are off", lambda o: o.cut_power(2, 3, 5), NO_QUORUM, off(2, 3, 5), hosts=5,
          voters=5),
    Fault("two disks of three are lost", lambda o: o.lose(2, 3), NO_QUORUM, off(2, 3)),
    Fault("one disk is lost, and a host is off", lambda o: (o.lose(2), o.cut_power(3)), NO_QUORUM, off(2, 3),
          then=off(2)),
    Fault("a host is cut off", lambda o: o.unplug(3), READY, off(3)),
    Fault("the head is cut off", lambda o: o.unplug(1), NO_QUORUM, off(2, 3), does_commit_anyway=True),
    Fault("the head is off", lambda o: o.cut_power(1), "still serves at host2:2379 with member2, member3",
          off(1)),
    Fault("the head and a host are off", lambda o: o.cut_power(1, 2), NO_QUORUM, off(1, 2)),
    Fault("one link is broken", break_one_link, READY, "member2 cannot reach member3 .*LinkBroken.*"),
    Fault("all links are broken", lambda o: o.break_links(1, 2, 3), "does not serve",
          "member1 cannot reach member2 .*LinkBroken.*"),
    Fault("a disk is read-only", lambda o: o.break_disk(2), READY,
          "member2 is refused: DataDirectoryError: read-only file system (MemberDown on host2)"),
    Fault("a gateway hangs", hang(Gateway), READY,
          "gateway-host2 has not answered for N s (GatewayDown on host2)", seconds=8),
    Fault("a copy of the history hangs", hang(History), READY,
          "only 1 of 2 copies of the history is complete (HistoryCopiesMissing on host2)", seconds=8),
    Fault("a member keeps dying", crash(Member), READY, "member2 keeps dying: .* (CrashLoop on host2)",
          seconds=40),
    Fault("a gateway keeps dying", crash(Gateway), READY,
          "gateway-host2 keeps dying: .* (CrashLoop on host2)", seconds=40),
    Fault("all gateways hang", hang_gateways, "does not serve at some or all of its endpoints",
          "gateway-host1 has not answered for N s; .* (GatewayDown on host1, host2, host3)", seconds=8,
          does_commit_anyway=True),
    Fault("a host is overloaded", lambda o: setattr(o[2], "is_paused", True), READY,
          "member2 has not answered for N s (MemberDown on host2)", ("GatewayDown", "HistoryCopiesMissing")),
    Fault("a log is damaged", lambda o: o.damage_log(o[3]), READY,
          "member3 is refused: QuarantinedError: the log is damaged (MemberDown on host3)", seconds=2),
    Fault("a disk is wiped", lambda o: o.wipe_disk(o[3]), READY,
          "member3 is refused: QuarantinedError: the data is lost (MemberDown on host3)", seconds=2),
    Fault("a host is drained", lambda o: o.world.draining.add(o[2].node), READY,
          "once the drained node of member2 ends, .* (QuorumAtRisk)", hosts=4, seconds=2),
    Fault("a host is off during a resize", lose_host_during_resize, READY, off(3), hosts=5),
)
# fmt: on


def fits(cause: str, expected: str) -> bool:
    pattern = re.escape(expected).replace(r"\.\*", ".*").replace(r"\ N\ ", r" \d+ ")
    return re.fullmatch(pattern, cause) is not None


@pytest.mark.parametrize("seed", seeds(1, long=8))
@pytest.mark.parametrize("fault", FAULTS, ids=lambda one: one.title)
def test_the_advice_ends_the_outage(fault, seed):
    is_patient = (FAULTS.index(fault) + seed) % 2 == 0
    outage = Outage(seed, fault.hosts, fault.voters, is_patient=is_patient)
    written = outage.world.acknowledged[outage.cluster_id]
    fault.strike(outage)
    outage.run(fault.seconds)

    printed = outage.printed()
    lines = first_lines(printed)
    assert (lines.state, fits(lines.cause, fault.cause), lines.others) == (fault.state, True, fault.others), (
        printed
    )
    check_rows(printed, lines)
    was_serving = outage.commits()
    assert was_serving == (lines.serves or fault.does_commit_anyway)

    follow(lines, outage)
    if fault.then:
        outage.run(30)
        lines = first_lines(outage.printed())
        assert lines[:2] == (READY, fault.then)
        follow(lines, outage)
    for _ in range(HEALING_SECONDS):
        assert outage.commits() or not was_serving, "the advice has stopped a serving store"
        if not outage.unfinished() and is_well(first_lines(outage.printed())):
            break
    else:
        pytest.fail(f"{outage.unfinished()}, after {lines.step!r}:\n{outage.printed()}")
    assert outage.commits()
    assert {one.log[: len(written)] for one in outage.world.running(Member)} == {written}


@pytest.mark.parametrize("strike", [lose_leaders_host, pause_leader_and_follower])
def test_a_leader_that_only_old_reports_name_is_no_proof_of_service(strike):
    outage = Outage(0, 3, 3, is_patient=True)
    strike(outage)
    outage.run(4)
    for _ in range(8):
        outage.run(1)
        lines = first_lines(printed := outage.printed())
        assert not lines.serves, printed
        assert "If this lasts, check the machine" not in lines.step, printed
        assert ("start Ray" in lines.step) == ("HostDown" in lines.cause), printed
    assert lines.state == NO_QUORUM


def test_a_silent_supervisor_is_not_blamed_on_a_head_that_answers():
    lines = first_lines(Outage(0, 3, 3, is_patient=True).status_on("host2"))
    assert (lines.serves, lines.step) == (True, CHECK_SUPERVISOR)


def test_a_silent_member_is_no_change_of_the_membership():
    outage = Outage(0, 3, 3, is_patient=True)
    outage[2].is_paused = True
    outage.run(15)
    assert ("MemberDown" in outage.printed(), "MembershipChanging" in outage.printed()) == (True, False)


def check_rows(printed: str, lines: FirstLines) -> None:
    """No row contradicts the first lines."""
    rows = printed.splitlines()[3:]
    for host in re.findall(r"host (\S+) does not answer", lines.cause):
        assert not [row for row in rows if re.search(rf"\b{host}\b.*\bserving\b", row)], printed
    if lines.state == NO_QUORUM or "no leader" in printed.splitlines()[0]:
        assert not [row for row in rows if re.match(r"member\d+ +\w+ +leader", row)], printed


def is_well(lines: FirstLines) -> bool:
    """A replaced member leaves its directory, which only the operator may delete."""
    return lines.state == READY and not lines.others and (not lines.cause or "(UnusedData" in lines.cause)


@pytest.mark.parametrize("seed", seeds(1, long=8))
@pytest.mark.parametrize(("before", "after"), [(3, 5), (5, 3), (1, 3)])
def test_an_ordinary_resize_is_no_outage(before, after, seed):
    outage = Outage(seed, 5, before, is_patient=True)
    lasting = first_lines(outage.printed())  # a single voter is always at risk
    outage.grow(after)
    for _ in range(30):
        outage.run(1)
        printed = outage.printed()
        assert is_well(lines := first_lines(printed)) or lines == lasting, printed
        assert not re.search("(?i)can only promote|bring back", printed), printed
    assert outage.unfinished() == ""
