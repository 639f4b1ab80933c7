"""Deterministic simulation of the control plane: the real supervisor and launch decision on a simulated Ray.

    python -m tests.simulation.control_plane --seeds 2000
    python -m tests.simulation.control_plane --seed 17           # one run, with its events
    python -m tests.simulation.control_plane --planted "late volume" --seeds 200

What is real
    `ControlLoop` with everything below it, `identity.decide`, the placement of a new cluster, the replicated
    member list and control records, the leader's rules for membership changes, and the history's
    `ControlCache`.

What is simulated
    *Ray* (`world`) implements the supervisor's `Runtime`. Time advances in steps of one second. Calls are
    delayed, reordered and lost, and a dead node stays listed for a few seconds. With `--patient` it stays
    listed for ever, the network between hosts is cut too, and gateways and history copies fall silent.
    *Actors* (`actors`) are models. A member's log holds only committed entries, and a quorum is reached or
    missed within one step. Members reach each other only at the addresses that the supervisor has pushed.
    *Faults* (`scenario`): actors and the supervisor crash; hosts pause, reboot, are renamed, drained and
    lost; volumes are mounted late, wiped, damaged, cloned or read-only; the whole Ray cluster is lost, and
    starts again before its disks are back. An operator resizes the cluster, changes its settings and
    redactions, also by a start's options, and erases keys. Some clusters begin with old disks.
    A start changes any of the `stored_options` while a host is away, and the next start finds only that host.

What is checked
    One cluster for each name: no launch opens one cluster while another's writes are visible, unless the
    operator selects it. No acknowledged write is lost. No intact copy is destroyed: only the directories of
    removed members are set aside, the most complete history is never discarded, no member with an intact disk
    is replaced before `--replace-after`, and none is built on a machine whose volume is awaited. In the end
    the membership is full and spread, the history has its copies, and every actor has the current state. No
    acknowledged setting, redaction or erasure is undone, in the log or in an actor (`promises`). No gateway
    loses its link to a serving leader, or its last link to a running history. No member is killed for being
    cut off. A gateway or history copy is restarted if it hangs, and never for being busy or out of reach.
    `test_diagnosis` has a table of faults. It reads the status after each, and follows the advice.

Out of scope
    Raft itself (`tests.simulation`), a supervisor without Ray's head, the autoscaler, and real files. A host
    that returns does so within `moved.ABSENT_SECONDS`; `test_moved_disks` shows the loss that is possible
    with a clone of a whole disk after that time. `test_copied_directories` has copies of the files, with
    cuts and absences of any length.
"""
