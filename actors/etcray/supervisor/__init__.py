"""The supervisor actor: creates a cluster's actors, connects them, restarts them, and replaces lost members.

Guarantees
----------
- An actor that exits is restarted at once; after repeated failures, with backoff.
- An actor that hangs is restarted. A gateway or a history copy that is only busy, slow or cut off is not.
- A member is its data directory: it runs on whichever node has that, whatever its address and hostname. An
  outdated copy of the directory never votes, and a copy of its files never completes a quorum.
- The actors follow the *replicated* member list: an added member gets an actor, also after a plain `etcdctl
  member add`. A removed member's actor is stopped, and its directory is set aside.
- A voter whose disk is damaged, or whose directory is missing for longer than a timeout, is replaced by a
  member with a new id and directory, on the node with the fewest members. Replacements go through the log one
  at a time, and never make a quorum harder to reach. They wait rather than give one machine a quorum.
- It goes by its own evidence of which nodes are there, since Ray may list a lost one for a week. It kills no
  actor for being cut off, and ends no node.
- The control loop goes on while the disk of its own machine hangs or is full.
- A drained node's leader hands over at once. Its member is replaced only if that keeps the spread.
- No gateway opens before the Raft log has the settings of this start, whichever `cluster.json` it found.
- Members are spread again when nodes join or return. The requested number of read replicas is kept.
- The supervisor's own crash loses nothing. It is detached, Ray restarts it with its original arguments, and
  it rediscovers the actors. The Raft log has the membership, the settings and the progress of a replacement.

Modules
-------
    actor          the Ray actor: runs the control loop on a thread, and serves calls
    control_loop   the parts below, and the order of their turns
    runtime        the loop's only way to Ray, processes, disks and time; the simulation replaces it
    calls          the actor methods that the supervisor calls, with typed results
    records        one record for each actor; `supervision` is its life-cycle state machine
    lifecycle      creates, opens, polls and restarts the actors, and keeps their records
    sickness       pure: decides when a member that runs, but does not work, is restarted
    hanging        pure: the same for a gateway or a history copy that does not answer
    stranding      decides what becomes of the actors on a silent node; `placement.presence` finds those
    facts          pure: the observed state from which membership and placement are decided
    minimum_state  pure: what a member's directory must hold, so that a clone cannot vote twice
    polling        decides which actors are asked for their status, and how often
    spec_store     holds the spec's four parts, and writes the hints; `book` reads the members' copies
    push           the only way in which addresses, hints and overrides reach running actors
    pacing         pure: limits the rate of routine calls to gateways, whatever their number
    membership/    adds, replaces, moves and removes members
    history/       keeps the history's copies, and one of them active
    gateways/      keeps a gateway on each machine that is in use
    placement/     chooses nodes, finds disks, and requests nodes from the autoscaler
    settings       reads the settings from the Raft log, and changes them there by compare-and-swap
    leftovers      finds other clusters' data and replaced members' directories on the nodes
    deaths         reports the causes that Ray gives for deaths
    links          finds broken links between running members
    report         collects the status for `etcray.health`; `ray_metrics` exports its main values through Ray

Responsibilities
----------------
The replicated list decides who is a member, the state machine whether a change is valid, and the leader
whether it is safe now. The supervisor only requests changes. So a second supervisor, which Ray may briefly
run, or one with stale information, cannot do harm: ids are derived from names and never reused, and a
repeated change is rejected.

Out of scope
------------
A member named by a CORRUPT alarm runs until an operator removes it, so that the divergence can be examined.
For the loss of a quorum, see `etcray recover`.
"""
