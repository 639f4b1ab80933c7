# etcray: pure
"""The leader: replication, commit, ReadIndex and check-quorum (paper 5.3, 5.4.2, 8; thesis 6.2, 6.4).

All appends are sent by `flush`, which `Raft.ready` calls, so the entries proposed since the last flush share
one message for each peer. Handlers only update the state and request a flush.
"""

from __future__ import annotations

from math import inf

from etcray.raft import own_disk, preferred, quorum, transfer
from etcray.raft.config import IDLE_ELECTION_TIMEOUTS, IDLE_HEARTBEATS_PER_ELECTION_TIMEOUT
from etcray.raft.errors import DropReason, ProposalDroppedError
from etcray.raft.events import Cause, Role
from etcray.raft.messages import AppendRequest, AppendResponse
from etcray.raft.progress import Progress, ProgressState
from etcray.raft.ready import SnapshotWanted
from etcray.raft.state import Leadership, State
from etcray_storage.protocol.types import NOBODY, Entry, EntryKind, Index, MemberId, Term


def become_leader(state: State) -> None:
    """Open the term with a no-op: a leader learns the commit index only by committing an entry of
    its term."""
    assert state.role is Role.CANDIDATE, f"leader without an election, from {state.role}"
    assert state.leading is None, "leads already"
    granted = sum(state.votes.values())
    state.cause = Cause(f"elected with {granted} of {len(state.membership.voters)} votes")
    state.role = Role.LEADER
    state.leader = state.member
    state.votes = {}
    state.leading = Leadership(state.membership, state.member, state.log.last_index, state.now)
    _append(state, b"", EntryKind.COMMANDS)
    state.report_role()


def propose(state: State, leading: Leadership, data: bytes, kind: EntryKind) -> Index:
    """Append one entry. It is committed once it appears in `Ready.committed`."""
    size = len(data)
    assert size > 0, "an entry without data is a no-op"
    if leading.uncommitted_bytes and leading.uncommitted_bytes + size > state.config.uncommitted_bytes_max:
        raise ProposalDroppedError(
            DropReason.BYTES,
            f"{leading.uncommitted_bytes} bytes are proposed and not committed; {size} more would exceed "
            "the limit",
        )
    index = _append(state, data, kind)
    leading.uncommitted.append((index, size, state.now))
    leading.uncommitted_bytes += size
    leading.active_at = state.now
    leading.flush_due = True
    return index


def _append(state: State, data: bytes, kind: EntryKind) -> Index:
    index = Index(state.log.last_index + 1)
    state.log.append((Entry(index, state.term, kind, data),))
    return index


def _report_commit(state: State, leading: Leadership, reader: MemberId) -> None:
    """If the follower `reader` lacks the commit index, have the next flush send it: a read there waits for
    it."""
    progress = leading.progress.get(reader)
    if progress is not None and progress.known_commit < state.commit:
        progress.heartbeat_due, progress.commit_due_at = True, state.now
        leading.flush_due = True


def read_index(state: State, leading: Leadership, reader: MemberId) -> int:
    """See `Raft.read_index`. A read is held back until this leader has committed an entry of its own term."""
    _report_commit(state, leading, reader)
    state.last_read_token += 1
    token = state.last_read_token
    if state.commit >= leading.first_index:
        leading.reads.begin(token, state.commit)
    else:
        leading.reads.begin_early(token)
    leading.flush_due = True
    return token


def checked_read_index(
    state: State, leading: Leadership, term: Term, followers: tuple[MemberId, ...], reader: MemberId
) -> Index | None:
    leading.active_at = state.now
    voters = state.membership.voters
    checked = sum([voter == state.member or voter in followers for voter in voters])
    if state.term != term or state.commit < leading.first_index or checked < quorum.majority(len(voters)):
        return None
    _report_commit(state, leading, reader)
    return state.commit


# --- sending ----------------------------------------------------------------------------------


def flush(state: State, leading: Leadership) -> None:
    """Send entries to each peer whose turn it is, within its window. Send an empty append if a heartbeat is
    due, or if the peer has not been sent the newest ReadIndex round."""
    leading.flush_due = False
    reads = leading.reads
    reads.close_round()
    if not leading.voter_progress:
        _confirm_reads(state, leading)
    preferred.choose(state, leading)
    for peer, progress in leading.progress.items():
        if progress.is_next:
            _send_entries(state, leading, peer, progress)
            if progress.heartbeat_due or (progress.read_sequence_sent < reads.sequence and not reads.is_idle):
                _send_heartbeat(state, leading, peer, progress)
        preferred.note_wait(state, leading, progress)
    transfer.advance(state, leading)


def _send_entries(state: State, leading: Leadership, peer: MemberId, progress: Progress) -> None:
    config, log = state.config, state.log
    if progress.needs_snapshot(log.base_index):
        if not leading.voter_progress and log.stable_index < leading.first_index:
            return  # A single voter's term is not durable yet: see `_send_append`.
        if state.now >= progress.heard_at + config.election_s:
            return  # A snapshot reads all data, so skip a peer that does not even respond to heartbeats.
        progress.become_snapshot(state.now + config.snapshot_report_s)
        state.snapshots_wanted.append(SnapshotWanted(member=peer, term=state.term))
        return
    while progress.next_index <= log.last_index and not progress.is_paused(
        config.appends_in_flight_max, config.appends_in_flight_bytes_max
    ):
        previous = Index(progress.next_index - 1)
        previous_term = log.term(previous)
        assert previous_term is not None, f"entry {previous} is compacted, {peer} needs a snapshot"
        entries = tuple(log.entries(progress.next_index, log.last_index, config.append_bytes_max))
        _send_append(state, leading, peer, progress, previous, previous_term, entries)
        progress.sent(entries[-1].index, sum(len(entry.data) for entry in entries))


def _send_heartbeat(state: State, leading: Leadership, peer: MemberId, progress: Progress) -> None:
    """The heartbeat names the last entry sent to the peer, so a lost append causes a rejection. For a peer
    that needs a snapshot it names index 0, which matches every log."""
    previous = Index(progress.next_index - 1)
    previous_term = state.log.term(previous)
    if progress.state is ProgressState.SNAPSHOT or previous_term is None:
        previous, previous_term = Index(0), Term(0)
    _send_append(state, leading, peer, progress, previous, previous_term, ())


def _send_append(
    state: State,
    leading: Leadership,
    peer: MemberId,
    progress: Progress,
    previous: Index,
    previous_term: Term,
    entries: tuple[Entry, ...],
) -> None:
    message = AppendRequest(
        state.member,
        peer,
        state.term,
        previous,
        previous_term,
        state.commit,
        leading.reads.sequence,
        entries,
    )
    progress.asked(state.now)
    if entries or progress.read_sequence_sent < leading.reads.sequence:
        progress.start_timing(state.now, entries[-1].index if entries else 0, leading.reads.sequence)
    progress.heartbeat_due = False
    progress.commit_due_at = inf
    progress.read_sequence_sent = leading.reads.sequence
    if leading.voter_progress:
        # This term was durable here before others voted for it. The leader's own entries need not be durable
        # yet: they count towards the quorum only once they are (thesis 10.2.1).
        state.send(message)
    else:
        # A single voter becomes leader without waiting for its disk. After a crash it could lead the same
        # term with different entries, so its learners must not see these until they are durable.
        state.send_after_sync(message)


# --- responses --------------------------------------------------------------------------------


def handle_append_response(state: State, leading: Leadership, message: AppendResponse) -> None:
    progress = leading.progress.get(message.sender)
    if progress is None or message.match > state.log.last_index:
        return  # The sender is not a member, or acknowledges an entry that this leader never had.
    progress.heard(state.now, state.config.append_delay_s, preferred.SLOW_PEER_SECONDS)
    progress.known_commit = max(progress.known_commit, message.commit)
    progress.wants_commit = message.wants_commit
    _note_read_echo(state, leading, progress, message.read_sequence)
    if message.rejected:
        _handle_rejection(state, leading, progress, message)
    else:
        _handle_acknowledgement(state, leading, progress, message.match)


def _handle_acknowledgement(state: State, leading: Leadership, progress: Progress, match: Index) -> None:
    has_advanced = progress.acknowledge(match)
    progress.end_timing(state.now)
    if progress.state is ProgressState.PROBE:
        # A peer that is installing a snapshot acknowledges less than the probed index.
        if progress.match_index == progress.next_index - 1:
            progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT and progress.match_index >= state.log.base_index:
        progress.become_replicate()
    leading.flush_due = True
    if has_advanced:
        maybe_commit(state, leading)


def _handle_rejection(state: State, leading: Leadership, progress: Progress, message: AppendResponse) -> None:
    """Step back to where the logs may agree. The follower's hint is only an optimization, so it is clamped
    between the match index and the rejected index."""
    if not progress.is_rejection_current(message.rejected):
        return
    next_index = message.hint_index
    if message.hint_term:
        known = state.log.last_index_of_term(message.hint_term, message.rejected)
        if known is not None:
            next_index = Index(known + 1)
    bounded = min(next_index, message.rejected)
    progress.become_probe(Index(max(bounded, progress.match_index + 1)))
    leading.flush_due = True


def maybe_commit(state: State, leading: Leadership) -> None:
    """Advance the commit index to the highest entry that is durable on a quorum. Only entries of the current
    term are committed by counting (5.4.2); older ones are committed with them."""
    matches = [progress.match_index for progress in leading.voter_progress]
    index = state.reached_with_own(matches, state.log.stable_index)
    if index <= state.commit or index < leading.first_index:
        return
    uncommitted = leading.uncommitted
    is_first = state.commit < leading.first_index
    leading.commit_s = state.now - (leading.elected_at if is_first else uncommitted[0][2])
    state.commit_to(Index(index))
    own_disk.watch(state, leading)
    for progress in leading.progress.values():
        if progress.wants_commit and progress.state is ProgressState.REPLICATE:
            progress.commit_due_at = min(progress.commit_due_at, state.now + state.config.commit_delay_s)
    while uncommitted and uncommitted[0][0] <= index:
        leading.uncommitted_bytes -= uncommitted.popleft()[1]
    if leading.reads.begin_held(state.commit) or not leading.voter_progress:
        leading.flush_due = True
    if not leading.reads.is_idle:
        _confirm_reads(state, leading)


def _note_read_echo(state: State, leading: Leadership, progress: Progress, sequence: int) -> None:
    """Record the ReadIndex round that a response echoes, and confirm the reads that now have a quorum."""
    if progress.read_sequence_echoed < sequence <= progress.read_sequence_sent:
        progress.read_sequence_echoed = sequence
        if not leading.reads.is_idle:
            _confirm_reads(state, leading)


def _confirm_reads(state: State, leading: Leadership) -> None:
    echoed = [progress.read_sequence_echoed for progress in leading.voter_progress]
    sequence = state.reached_with_own(echoed, leading.reads.sequence)
    state.read_states.extend(leading.reads.confirm(sequence))


# --- time -------------------------------------------------------------------------------------


def _idle_delay(state: State, leading: Leadership, since: float) -> float:
    """Return the extra delay of the next heartbeat after `since`. It is 0 unless the leader was idle then."""
    config = state.config
    if since < leading.active_at + IDLE_ELECTION_TIMEOUTS * config.election_s:
        return 0.0
    return max(0.0, config.election_s / IDLE_HEARTBEATS_PER_ELECTION_TIMEOUT - config.heartbeat_s)


def _heartbeat_at(state: State, leading: Leadership, progress: Progress) -> float:
    """When the peer's next heartbeat is due. An idle leader delays it if the peer has answered and knows
    everything."""
    at = progress.sent_at + state.config.heartbeat_s
    is_up_to_date = progress.asked_at == inf and progress.known_commit >= state.log.last_index
    return at + _idle_delay(state, leading, progress.sent_at) if is_up_to_date else at


def _step_down_at(state: State, leading: Leadership) -> float:
    """Return when the leader steps down unless a quorum responds.

    An idle leader sends its heartbeat later, so the deadline moves by the same delay."""
    heard_at = state.quorum_heard_at()
    return heard_at + state.silence_s() + _idle_delay(state, leading, heard_at)


def tick(state: State, leading: Leadership) -> None:
    """Step down if the quorum or this member's disk is overdue. Otherwise end transfers that have timed out,
    and send the heartbeats that are due."""
    if leading.voter_progress and state.now >= _step_down_at(state, leading):
        state.note_timeout()
        state.cause = Cause(
            f"no response from a quorum for {1000 * (state.now - state.quorum_heard_at()):.0f} ms"
        )
        state.become_follower(state.term, NOBODY)
        # Followers that have received its heartbeats until now would wait for up to two more timeouts. Its
        # pre-vote tells them that it has stepped down.
        state.election_deadline = state.now + state.config.heartbeat_s
        return
    if state.now >= leading.disk_deadline:
        own_disk.step_down(
            state, leading, f"its disk has not written the committed entry {leading.awaited_index} in time"
        )
        return
    if transfer.is_over(state, leading):
        return
    for peer, progress in leading.progress.items():
        if progress.state is ProgressState.SNAPSHOT and state.now >= progress.snapshot_deadline:
            progress.become_probe(Index(progress.match_index + 1))
        if state.now >= progress.commit_due_at:
            progress.heartbeat_due = True
        if state.now >= _heartbeat_at(state, leading, progress):
            progress.heartbeat_due = True
            if progress.next_index <= state.log.base_index:
                progress.probe_sent = False  # ask for a snapshot again; otherwise the heartbeat is the probe
            if leading.transfer is not None and leading.transfer.target == peer:
                leading.transfer.timeout_now_sent = False
    flush(state, leading)


def next_deadline(state: State, leading: Leadership) -> float:
    """When the next heartbeat, commit index, delayed append, check of the quorum or the disk, or transfer
    timeout is due; infinite without peers."""
    deadline = leading.disk_deadline
    for progress in leading.progress.values():
        deadline = min(deadline, _heartbeat_at(state, leading, progress), progress.commit_due_at)
    if state.config.append_delay_s:
        lacks_since = min((progress.lacks_since for progress in leading.progress.values()), default=inf)
        deadline = min(deadline, lacks_since + state.config.append_delay_s)
    if leading.voter_progress:
        deadline = min(deadline, _step_down_at(state, leading))
    if leading.transfer is not None:
        deadline = min(deadline, leading.transfer.deadline)
    return deadline


# --- reports from the driver ------------------------------------------------------------------


def membership_adopted(state: State, leading: Leadership, index: Index) -> None:
    """The membership change in entry `index` was applied. Send a last heartbeat to removed members and the
    commit index to all others, and check whether a smaller quorum has already been reached."""
    before = leading.progress
    leading.adopt(state.membership, state.member, state.log.last_index, state.now)
    for peer, progress in before.items():
        if peer not in leading.progress and progress.state is not ProgressState.SNAPSHOT:
            _send_heartbeat(state, leading, peer, progress)
    for progress in leading.progress.values():
        progress.heartbeat_due = True
    leading.flush_due = True
    if not state.is_voter:
        transfer.begin_removal(state, leading, index)
    maybe_commit(state, leading)
    if not leading.reads.is_idle:
        _confirm_reads(state, leading)


def peer_suspected(state: State, leading: Leadership, peer: MemberId) -> None:
    """The appends in flight to the peer are probably lost: probe its log when it is back."""
    progress = leading.progress.get(peer)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe(Index(progress.match_index + 1))
        progress.probe_sent = True


def snapshot_sent(state: State, leading: Leadership, peer: MemberId, meta_index: Index, ok: bool) -> None:
    """Probe from the snapshot's index if it arrived, else from the match index. The probe waits for the next
    heartbeat, to give the peer time to install or to recover."""
    assert meta_index <= state.log.last_index, f"snapshot at {meta_index}, log ends {state.log.last_index}"
    progress = leading.progress.get(peer)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    arrived = meta_index if ok else Index(0)
    progress.become_probe(Index(max(progress.match_index, arrived) + 1))
    progress.probe_sent = True
