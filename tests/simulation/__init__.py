"""Deterministic simulation: whole clusters in one thread, in virtual time, from a seed.

    python -m tests.simulation --seeds 1000 --jobs 2       # many seeds
    python -m tests.simulation --seed 17                   # repeat one, message for message
    python -m tests.simulation --seeds 100000 --ray        # on the CPUs of a Ray cluster
    pytest tests/simulation --seeds 5000

What is real
    The production code of a member, unchanged: `etcray.member.Member` with its threads, locks, queues and
    timeouts, the Raft core, the state machine, leases, snapshots, recovery and the event ring. Also the
    gateway's retry and routing logic, and its choice of a relay.

What is simulated
    *Threads and time* (`scheduler`, `primitives`). Each thread is a greenlet. It yields when it waits, and
    sometimes when it takes a lock, which finds races within a member as well as between members. The seed
    decides which task runs next. Time stands still while any task can run, then jumps to the next event. Each
    process has its own clock, which may run at half or double speed, and a wall clock that may be wrong.
    *Disks* (`disk`, `files`, `snapshot_files`). A write takes time, and may or may not survive a crash during
    it. Disks fill up, fail, slow down, flip bits and are lost.
    *The network* (`network`). Calls and replies are lost, delayed, duplicated, held or partitioned one way.
    *The supervisor* (`hosts`, `controller`). It restarts members, distributes their addresses, changes the
    membership, and replaces members with damaged disks through the membership protocol.

What is checked
    At every step (`checker`): one leader per term; logs match; a new leader has all committed entries; what a
    leader commits is of its own term and durable on a quorum of its configuration; votes and acknowledgements
    are sent only when durable; nothing is applied that could still be lost; all members that apply an entry
    get the same changes, responses and state hash, and have the same whole state every few entries and after
    every restart or snapshot; a gateway gets the response from the entry's first application; any quorums of
    two consecutive configurations overlap; each Raft core's own invariants hold. A revision has its
    leader's time, whatever the clocks of earlier leaders said.
    Watchers get every event once and in order, from any member, across compactions and snapshots.
    A user whose permissions change (`users`) is never checked against older ones than were already observed.
    While one member is half alive (`sickness`), requests wait at most three election timeouts.
    After the faults end, within a bound of virtual time: every request is answered, damaged members are
    replaced, alarms clear, and all members have the same state.
    At the end: the clients' history is strictly serializable (`tests.consistency`), and no lease expired
    earlier than the fastest clock allows.

When a seed fails
    The error shows the state of all members and the command that repeats the run. A seed picks one of
    `profiles.PROFILES`. It is reproducible only with the same source, so write each finding as a scripted
    scenario in `test_regressions`. `substitution` replaces globals of the product's modules with simulated
    ones; `mutants` plants bugs in the same way.

Out of scope
    DuckDB, real files and fsync (`tests.crash_images`), Ray and real processes (`tests.cluster`), and the
    gateway's protocols. Races within a single statement: tasks switch only at calls of primitives.
    Undetectable corruption: the simulated checksums find every flipped bit.
"""
