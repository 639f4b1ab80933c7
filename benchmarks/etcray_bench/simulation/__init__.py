"""The simulator of the Raft core: the real `etcray.raft`, with simulated disks, links and clocks.

    etcray experiment simulate members=3,25 rtt_ms=20    # in virtual time, as distributions over seeds
    etcray experiment simulate fault=chaos --seed 17     # one hostile schedule

There is one cluster, and there are three ways to drive it. The core's tests drive it by hand. `timed` lets
messages and syncs take time, and measures. `schedule` draws each next step at random, to find bugs. The last
two check Raft's safety at every step, and a seed always gives the same run.

The core is only called, never patched, so it may be compiled. A step's checks never walk the whole log, and
only a leader's walk its peers.

Not modelled: CPU time, bandwidth, and the state machine. `prediction` has the first two.

Each of these imports only from those below it:

    distributions   the table of a run
    seeds           runs many seeds, in this process or on a Ray cluster
    outcome         one seed as a sample of the results file, or the rule that it broke
    timed           a run in virtual time: the writes, the fault and what is measured
    links           the two transports in virtual time
    processes       members in virtual time: their timers and syncs
    scenario        the variables
    schedule        a random schedule of everything that can go wrong
    checked         a cluster that is checked and recorded
    recording       its latest messages and events
    checker         what must be true between members
    cluster         members with a disk, driven by hand
    invariants      what must be true of one member
    describe        messages and effects in words
"""
