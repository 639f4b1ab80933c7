"""Helpers for tests that involve the leader. With the default timeout, a busy machine can change it."""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack, contextmanager, suppress

import ray

from etcray.protocol.member import decode_status
from etcray.protocol.spec import member_actor_name
from etcray.runtime import ray_runtime
from etcray.support.processes import process_lives, process_started
from etcray_bench import failures
from etcray_bench.etcd import stands_still
from tests.elections import require_same_term
from tests.waiting import wait_for

ANSWER_SECONDS = 10.0


def leader_of(cluster):
    """A member that led a moment ago."""

    def find():
        members = cluster.status().members
        leaders = [m for m in members if m.role == "leader" and m.process_id and m.phase == "serving"]
        return max(leaders, key=lambda member: member.term, default=None)

    return wait_for(find, "a leader")


def ask(cluster, member):
    """The member's own status, or None if it does not answer. The supervisor's copy may be a second old."""
    if (actor := ray_runtime.find_actor(member_actor_name(cluster.name, member.name))) is None:
        return None
    with suppress(ray.exceptions.RayError):
        return decode_status(ray.get(actor.status.remote(), timeout=ANSWER_SECONDS))
    return None


def term_of(cluster):
    """Waits until all members and the supervisor name the same leader, and returns its term."""
    return _agreed_leader(cluster)[1]


def _agreed_leader(cluster):
    def agreed():
        status = cluster.status()
        views = [ask(cluster, member) for member in status.members]
        if not all(view and view.leader == status.leader != 0 for view in views):
            return None
        leader = next((member for member in status.members if member.id == status.leader), None)
        return leader and (leader, max(view.term for view in views))

    return wait_for(agreed, "one leader for all members")


@contextmanager
def without_unplanned_election(cluster):
    """Fails if the term rises during the block, unless the leader's process has ended."""
    leader, term = _agreed_leader(cluster)
    started = process_started(leader.process_id)  # a new process or thread may soon get the same id
    yield
    if process_lives(leader.process_id, started):
        view = wait_for(lambda: ask(cluster, leader), f"an answer of {leader.name}, which led")
        require_same_term(term, view.term, (member.data_directory for member in cluster.status().members))


def _pause(cluster, *, the_leader):
    """Pauses the leader or all other members, and then asks the rest whether it still leads."""

    def attempt():
        leader = leader_of(cluster)
        others = [member for member in cluster.status().members if member.id != leader.id]
        victims, witnesses = ([leader], others) if the_leader else (others, [leader])
        if not all(one.process_id and ask(cluster, one) for one in (leader, *others)):
            return None
        with ExitStack() as resume, suppress(ProcessLookupError):
            for victim in victims:
                os.kill(victim.process_id, signal.SIGSTOP)
                resume.callback(os.kill, victim.process_id, signal.SIGCONT)
            wait_for(lambda: all(stands_still(victim.process_id) for victim in victims), "the pause")
            views = (ask(cluster, witness) for witness in witnesses)
            if all(view and (view.leader, view.term) == (leader.id, leader.term) for view in views):
                resume.pop_all()
                return leader, others
        return None

    return wait_for(attempt, "a leader that still leads after the pause has begun")


def pause_leader(cluster):
    """Sends SIGSTOP to a member that leads at that moment, and returns it."""
    return _pause(cluster, the_leader=True)[0]


def pause_followers(cluster):
    """Sends SIGSTOP to all members but one, which leads at that moment. Returns it, and the others."""
    return _pause(cluster, the_leader=False)


def kill_leader(cluster):
    """Kills a member that leads at that moment, and returns it."""
    leader = pause_leader(cluster)
    failures.kill(leader.process_id)
    return leader
