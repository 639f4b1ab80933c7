"""Two independent checkers of strict serializability, for real and simulated clusters.

A history is the clients' requests and responses with their times, and the complete stream of watch events.

    history            the records; needs neither protobuf nor Ray, so the simulation can use it
    additions          turns additions to a counter into transactions, for both checkers
    shared_calls       a dictionary's concurrent calls, and the requests that they have to equal
    revision_checker   exact and fast, because it orders operations by their revisions
                       (replay: the expected responses; assignment: writes without a response;
                       verdict: the kinds of violations)
    search_checker     searches windows of the history, ignoring revisions (plain_model: its store)
    random_histories   tests the checkers with a naive store, correct or deliberately broken
    speed              times the check of a million operations: python -m tests.consistency.speed

Histories from real clusters:

    recorder           the clients, and a watch on all keys (mix: their requests; clients: a cheap gRPC
                       client; messages: etcd's messages)
    running            a cluster in its own process (cluster_process, faulty_member, faulty_streams)
    faults             the injected faults (fault_files, and `etcray_bench.injection`)
    dumps              compares the state of all members, byte for byte
    campaign           one history under faults: python -m tests.consistency
    remote_clients     the clients of the campaign under network cuts, tests/examples/test_network_cuts.py
    test_mistakes      campaigns with a planted bug, which the checkers must find
    kill_cycles        compares the dumps after each kill: python -m tests.consistency.kill_cycles
"""
