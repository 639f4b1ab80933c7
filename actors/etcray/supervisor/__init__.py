"""The supervisor actor: creates a cluster's actors, connects them, restarts them, and replaces lost members.

Guarantees
----------
- An actor that exits is restarted at once; after repeated failures, with backoff.
- A member is its data directory: it runs on whichever node has that, whatever its address and hostname. An
  outdated copy of the directory never votes.
- The actors follow the *replicated* member list: an added member gets an actor, also after a plain `etcdctl
  member add`. A removed member's actor is stopped, and its directory is set aside.
- A voter whose disk is damaged, or whose directory is missing for longer than a timeout, is replaced by a
  member with a new id and directory, on the node with the fewest members. Replacements go through the log one
  at a time, and never make a quorum harder to reach.
- A drained node's leader hands over at once. Its member is replaced only if that keeps the spread.
- Members are spread again when nodes join or return. The requested number of read replicas is kept.
- The supervisor's own crash loses nothing. It is detached, Ray restarts it with its original arguments, and
  it rediscovers the actors, the membership and the progress of any replacement.

Modules
-------
    actor          the Ray shell: one control-loop thread, and incoming calls
    supervision    pure: the life-cycle state machine of an actor
    lifecycle      runs that life cycle: create, open, connect, poll, clean up
    records        what is known about each actor, with a class for each kind
    facts          pure: the observed state from which membership and placement are decided
    minimum_state  pure: what a member's directory must hold, so that a clone cannot vote twice
    settings       changes of quotas, compaction, retention and backups at run time
    spec_store     stores the cluster's spec and its copies; `book` runs inside members for that
    report         what `etcray status` shows; `ray_metrics` exports the main metrics through Ray

    membership/    adds, removes, replaces and moves members
    placement/     decides on which Ray node each actor runs, and requests nodes from the autoscaler
    gateways/      keeps a gateway on each machine of a joined Ray cluster that is not idle
    history/       keeps the history's copies, and one of them active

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
