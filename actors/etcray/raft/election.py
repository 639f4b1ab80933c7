# etcray: pure
"""Elections: pre-vote and vote (paper 5.2, 5.4.1; thesis 4.2.3, 9.6).

When its election timeout expires, a member first asks whether it *would* be elected. This pre-vote changes no
term, so a partitioned member cannot depose the leader when it returns. Only with a quorum of pre-votes does
it increment its term and become a candidate.

Vote requests are sent only after the candidate's vote for itself is durable. So the winner's own vote is
always durable, and a candidate that crashes cannot vote twice in a term.
"""

from __future__ import annotations

from typing import Final

from etcray.raft import leader, quorum
from etcray.raft.events import NO_CAUSE, Cause, EventKind, Role
from etcray.raft.messages import PreVoteRequest, PreVoteResponse, TimeoutNow, VoteRequest, VoteResponse
from etcray.raft.quorum import VoteResult
from etcray.raft.state import State
from etcray_storage.protocol.types import NOBODY, Index, MemberId, Term

_DOUBLINGS_MAX: Final = 16
"""Limits the exponential backoff after a rejected vote. By then the election timeout is shorter anyway."""


def tick(state: State, may_campaign: bool) -> None:
    """Once the election timeout has expired, forget the leader and start an election. A member that cannot
    campaign forgets the leader too, because gateways believe any member that names one."""
    if state.now < state.election_deadline:
        return
    if state.leader != NOBODY:
        state.note_timeout()
        state.cause = Cause(f"leader was silent for {1000 * (state.now - state.leader_heard_at):.0f} ms")
        state.leader = NOBODY
    state.campaign_wanted_at = Index(0)
    if not state.is_voter or state.installing is not None or not may_campaign:
        state.draw_election_timeout()
    elif state.newest_committed_change():
        # Do not campaign under the old membership (see membership.py). The change will be applied shortly.
        state.election_deadline = state.now + state.config.heartbeat_s
    else:
        _become_pre_candidate(state)


def handle_timeout_now(state: State, message: TimeoutNow) -> None:
    """Campaign at the leader's request: without a pre-vote, and voters do not protect the current leader. The
    message is stale, and ignored, if this log does not end at its `last_index`."""
    if state.leading is not None or state.leader not in (NOBODY, message.sender):
        return
    if message.last_index == state.log.last_index:
        state.campaign_wanted_at = state.log.last_index
        campaign_if_wanted(state)


def campaign_if_wanted(state: State) -> None:
    """Start the election that `TimeoutNow` requested, unless a membership change must be applied first."""
    wanted_at = state.campaign_wanted_at
    if not wanted_at or wanted_at != state.log.last_index or state.installing is not None:
        return
    if state.is_voter and not state.newest_committed_change():
        state.cause = Cause("leadership transfer requested")
        _become_candidate(state, transfer=True)


def leader_suspected(state: State, first_turn: int = 0) -> None:
    """The leader is probably dead: campaign before the timeout, and grant other members' votes. The next
    message from the leader cancels this.

    Followers often suspect the leader at the same moment, so random delays would split the vote. They
    campaign in a fixed order instead, one heartbeat apart. A follower with a stale log only wastes its own
    turn.
    """
    survivors = [voter for voter in state.membership.voters if voter != state.leader]
    state.leader = NOBODY
    if state.member in survivors:
        turn = first_turn + survivors.index(state.member) + state.rng.random() / 10
        soon = state.now + turn * state.config.heartbeat_s
        state.election_deadline = min(state.election_deadline, soon)


def _become_pre_candidate(state: State) -> None:
    assert state.leading is None, "a leader does not campaign"
    state.role = Role.PRE_CANDIDATE
    state.votes = {state.member: True}
    state.draw_election_timeout()
    state.report(EventKind.PRE_CAMPAIGN)
    for voter in _other_voters(state):
        _ask_for_pre_vote(state, voter)
    _count_pre_votes(state)


def _become_candidate(state: State, transfer: bool) -> None:
    assert transfer or state.role is Role.PRE_CANDIDATE, f"candidate without a pre-vote, from {state.role}"
    assert state.leading is None, "a leader does not campaign"
    state.become_follower(Term(state.term + 1), NOBODY)
    state.role = Role.CANDIDATE
    state.grant_vote(state.member)
    state.votes = {state.member: True}
    state.report(EventKind.CAMPAIGN)
    state.report(EventKind.VOTE, state.member)
    for voter in _other_voters(state):
        _ask_for_vote(state, voter, transfer)
    _count_votes(state)


def _ask_for_pre_vote(state: State, voter: MemberId) -> None:
    state.send(PreVoteRequest(state.member, voter, state.term, state.log.last_index, state.log.last_term))


def _ask_for_vote(state: State, voter: MemberId, transfer: bool) -> None:
    state.send_after_sync(
        VoteRequest(state.member, voter, state.term, state.log.last_index, state.log.last_term, transfer)
    )


def _ask_again(state: State, voter: MemberId) -> None:
    """Repeat a vote or pre-vote request that the voter ignored because it still trusted the leader. The voter
    has now asked for a pre-vote itself, so it would respond. Without the repeat, both members would wait for
    their timeouts."""
    if voter in state.votes or voter not in state.membership.voters:
        return
    if state.role is Role.PRE_CANDIDATE:
        _ask_for_pre_vote(state, voter)
    elif state.role is Role.CANDIDATE:
        _ask_for_vote(state, voter, False)


def _other_voters(state: State) -> list[MemberId]:
    return [voter for voter in state.membership.voters if voter != state.member]


def handle_pre_vote_request(state: State, message: PreVoteRequest) -> None:
    """Tell the sender whether this member would vote for it in the next term. The answer is not binding."""
    granted = state.log.is_up_to_date(message.last_index, message.last_term)
    if not granted and state.leader == NOBODY and state.role is Role.FOLLOWER:
        state.election_deadline = min(state.election_deadline, state.now)  # this member's log is newer
    report_answer(state, message, NO_CAUSE if granted else _older_log(state, message))
    answer_pre_vote(state, message.sender, granted)


def answer_pre_vote(state: State, candidate: MemberId, granted: bool) -> None:
    """Send the response. It includes the commit index, for `_learns_of_change`, except during a snapshot
    install: the log on disk may then be reset already, and lack the committed entry."""
    if state.installing is not None:
        state.send(PreVoteResponse(state.member, candidate, state.term, granted, Index(0), Term(0)))
        return
    commit_term = state.log.term(state.commit)
    assert commit_term is not None, f"no term for the committed entry {state.commit}"
    state.send(PreVoteResponse(state.member, candidate, state.term, granted, state.commit, commit_term))
    if not granted:
        _ask_again(state, candidate)


def handle_vote_request(state: State, message: VoteRequest) -> None:
    """Grant the vote unless this term has a leader or another vote, or the candidate's log is behind. The
    candidate need not be a voter in this member's view, as either may lack the newest membership. The
    candidate counts the votes under the membership that it has applied."""
    granted = (
        state.vote in (NOBODY, message.sender)
        and state.leader == NOBODY
        and state.log.is_up_to_date(message.last_index, message.last_term)
    )
    report_answer(state, message, NO_CAUSE if granted else _why_no_vote(state, message))
    if granted:
        state.grant_vote(message.sender)
        state.draw_election_timeout()
    elif state.vote == NOBODY and state.leader == NOBODY:
        # This log has grown since the pre-vote. If the candidate wins anyway, its first append arrives in
        # time.
        state.election_deadline = min(state.election_deadline, state.now + state.config.heartbeat_s)
    state.send_after_sync(VoteResponse(state.member, message.sender, state.term, granted))


def report_answer(state: State, request: PreVoteRequest | VoteRequest, refusal: Cause) -> None:
    """Add the event for the answer to a request: granted if `refusal` is NO_CAUSE, otherwise refused. A
    granted vote has one event, even if its request is repeated."""
    if isinstance(request, PreVoteRequest):
        kind = EventKind.PRE_VOTE_REFUSED if refusal.what else EventKind.PRE_VOTE
    elif (request.term, request.sender) == (state.term, state.vote):
        return
    else:
        kind = EventKind.VOTE_REFUSED if refusal.what else EventKind.VOTE
    state.report(kind, request.sender, refusal)


def _why_no_vote(state: State, request: VoteRequest) -> Cause:
    if state.leader != NOBODY:
        return Cause("the term has the leader", state.leader)
    if state.vote != NOBODY:
        return Cause("already voted for", state.vote)
    return _older_log(state, request)


def _older_log(state: State, request: PreVoteRequest | VoteRequest) -> Cause:
    return Cause(
        f"the candidate's log is behind: entry {request.last_index} of term {request.last_term}, "
        f"against {state.log.last_index} of term {state.log.last_term}"
    )


def handle_pre_vote_response(state: State, message: PreVoteResponse) -> None:
    if state.role is Role.PRE_CANDIDATE and not _learns_of_change(state, message):
        state.votes.setdefault(message.sender, message.granted)
        _count_pre_votes(state)


def _learns_of_change(state: State, message: PreVoteResponse) -> bool:
    """Abandon the election, and return True, if the response shows that a membership change in this log is
    committed. The responder may be the only member that knows:

    1. The leader of a two-member cluster is removed. The follower has acknowledged the entry.
    2. The leader applies it and crashes before announcing the commit. Being removed, it will not campaign;
       having the longer log, it will not vote for the follower.
    3. The follower still counts two voters, and cannot win until it learns of the commit.
    """
    if all(not state.commit < change <= message.commit for change in state.log.changes):
        return False
    if not state.log.matches(message.commit, message.commit_term):
        return False
    state.commit_to(message.commit)
    state.cause = Cause("a membership change is committed, says", message.sender)
    state.become_follower(state.term, NOBODY)
    return True


def handle_vote_response(state: State, message: VoteResponse) -> None:
    if state.role is Role.CANDIDATE:
        state.votes.setdefault(message.sender, message.granted)
        _count_votes(state)
        if not message.granted:
            _try_again_soon(state)


def _try_again_soon(state: State) -> None:
    """Retry early: the vote may be split, and dead voters never break the tie. If a rival has won, its first
    append resets the timeout. To give a slow winner time, the wait doubles with each term that has no entry.
    """
    doublings = min(state.term - state.log.last_term - 1, _DOUBLINGS_MAX)
    wait = state.config.heartbeat_s * (1.0 + state.rng.random()) * 2.0**doublings
    state.election_deadline = min(state.election_deadline, state.now + wait)


def _count_pre_votes(state: State) -> None:
    result = quorum.count_votes(state.membership.voters, state.votes)
    if result is VoteResult.WON:
        state.cause = Cause(f"{sum(state.votes.values())} of {len(state.membership.voters)} pre-votes")
        _become_candidate(state, transfer=False)
    elif result is VoteResult.LOST:
        state.cause = Cause("too many pre-votes were refused")
        state.become_follower(state.term, NOBODY)


def _count_votes(state: State) -> None:
    result = quorum.count_votes(state.membership.voters, state.votes)
    if result is VoteResult.WON:
        leader.become_leader(state)
    elif result is VoteResult.LOST:
        state.cause = Cause("too many votes were refused")
        state.become_follower(state.term, NOBODY)
