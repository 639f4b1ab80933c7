"""Objects for Ray programs: dictionaries, counters, limiters, semaphores, barriers, queues, actor state.

The manual is actors/docs/ray-programs.md. Everything is built from ranges, transactions, leases and watches,
so it works with a real etcd, and one permission on an object's prefix covers it. Counters and limiters use
calls of etcray's own if the server has them (`extensions`), and TTLs use its deadlines (`core.expiry`).

What it promises
----------------
- A request whose answer is lost is sent again, and takes effect once, even if the first copy arrives late.
  Either the transaction's own comparison ensures that, or a receipt does (`steps.once`).
- A dictionary's prefix has only its entries, unless the store refuses the receipt elsewhere.
- Safety rests on comparisons in the store. Clocks only order queue items, and time delays, TTLs and rates.
- Nothing is unpickled unless the reader chose that codec.
- No `put`, `get`, `ack` or `acquire` receives all of a queue's items or of a semaphore's waiters.
- A request's price is fixed, so an operation uses few. tests/client/objects/test_requests.py counts them.

Modules
-------
Protocols are pure generators of `core.steps`, which tests interleave under a seed:

    batches          which concurrent calls share a request
    updates          dictionaries and actor state
    counters         counters, which use etcray's own command ADD where the store has it
    rate_limits      limiters, which likewise use ADMIT
    permits, rounds  semaphores, barriers
    queue_items      the keys of a queue; queue_consumer claims items; queue_calls does everything else
    queue_states     the states of a delivery and of a consumer; queue_settlement ends an attempt
    queue_turns      which idle consumer claims a new item
    queue_status     the status and cancellation of single items; queue_waits waits for their results
    queue_listing    the items in one state, a page at a time
    queue_batches    puts and acknowledgements of concurrent callers in one transaction
    codecs, errors   values to bytes; the exceptions
    pickling         pickles whose instances keep their class

The handles that users get are in `client.aio`. `handles` has the parts of them that cannot be generated for
the blocking client.

What it leaves out
------------------
A limit on a queue's length: only the store bounds its size (`etcray_storage.machine.queue_space`).
A server with `--max-txn-ops` below etcd's default of 128 refuses full batches.
"""
