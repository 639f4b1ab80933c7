"""The differential test: sends the same requests to a real etcd and to etcray, and compares every response.

A seeded `generator` makes KV requests from a few keys and values, so that they collide, with every option,
unusual numbers, and sizes at the limits. `comparison` sends each to both sides, one at a time, so that both
stores have the same history. The status code, the message and the whole response must be equal, including
`header.revision`; only the IDs and the term in the header are ignored.

In the test suite the oracle is a recording of etcd 3.7's responses; from the command line it is any etcd on
PATH. Intended differences are in the tables of `meant`, each with its reason and a predicate on the request
and both responses. Add an entry only if a newer etcd, or a design decision of etcray, explains it.

    python -m tests.differential --requests 100000 --seed 7
    python -m tests.differential --seed 7 --requests 1501 --shrink     # request 1500 differed
    python -m tests.differential --subject cluster                     # three members on Ray
    python -m tests.differential --subject 3.4                         # two etcds: tests the test

The seed reproduces a run, and a shorter run is a prefix of a longer one with the same seed. `--shrink`
removes requests, on fresh stores each time, until only those that cause the difference are left.

With `--users`, the requests come from several users whose permissions change. The oracle must then be etcd
3.7, because older releases skip some permission checks. The test suite uses a recording (`recorded`).

    PATH=FOLDER_OF_ETCD:$PATH python -m tests.differential --users --oracle 3.7 --seed 7

Not covered: RangeStream (3.7 only; `test_range_stream` compares it with Range), watches, and without
`--users` existing leases. With a whole cluster as the subject, serializable reads are not covered either,
because a lagging member may serve them.
"""
