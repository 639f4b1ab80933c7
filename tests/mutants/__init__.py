"""Mutation tests: plausible bugs, and the tests that must catch them.

A test that has never failed may be unable to fail. This is a catalogue of bugs, each a small change to the
source: a vote that is sent before it is durable, a compaction that removes one revision too many, a batch
that is applied twice. Nearly all have occurred in etcd, in another Raft implementation or in etcray. Each
names the tests that must fail with it. If a mutant survives, write the missing test and name it there.

How it works
------------
A `mutant.Mutant` is a list of text replacements, each of which must match exactly once; a mutant that no
longer matches its source is an error. `workshop` copies the sources, applies one mutant to the copy, runs the
named tests with the copy first on the path, and reverts it. `runner` gives the verdict: *caught* if a test's
check failed or it timed out, *SURVIVED* if all passed, and *BROKEN* if the tests could not run or the mutant
is not valid Python.

    python -m tests.mutants                          all of them, about half an hour on two cores
    python -m tests.mutants --only watch --jobs 1    those of one area, or with a word in their name
    python -m tests.mutants --results FILE           write the verdicts as JSON lines; resumes a run
    python -m tests.mutants --list                   list all, as a Markdown table

First, every named test runs once on the unchanged sources and must pass; its duration determines its timeout
with a mutant. `test_mutants` checks that all mutants still match and that all named tests exist.
`.ci/long` runs them all, in three shares. `.ci/run` runs only `test_mutants`.

Modules
-------
The catalogue has one module per area, such as `raft`, `mvcc` or `gateway`; `catalogue` combines them. Bugs
that show only in a whole cluster, over many steps, are in `tests.simulation.mutants`. They are listed too,
and run with the simulation's tests.

Failure classes
---------------
Each mutant names its class of failure by a letter and a number. R: consensus, S: storage, M: keys and
revisions, W: watches, L: leases, A: ranges and permissions, B: membership, G: gateways and processes,
C: the Python client, J: jobs of `map`, F: input. `catalogue.ROWS` describes each class.

Out of scope
------------
Regressions in speed and size, which benchmarks measure. Bugs that show only after a power loss: the campaigns
of `tests.crash_images` are too long to run for each. `tests.consistency.test_mistakes` plants two of the
simulation's bugs in real clusters under faults.
"""
