"""Runs a function for the items of a queue, for as long as the process lives. The manual is
actors/docs/tasks.md.

A worker has one *slot* for each unit of its concurrency. A slot takes an item, calls the function, and
settles the item, so nothing is claimed that cannot start at once. The slots' requests are shared by the queue
itself (`aio.batching`). The worker is written once, for asyncio.

    worker     the slots, retries, the rate, and the orderly stop
    calls      one call of a plain or an async function, which can be given up
    cohorts    short calls that are settled together
    failures   what an exception means for its item and its process
    blocking   the same worker for programs without an event loop
    signals    SIGTERM as a request to stop

Python cannot stop a thread. A plain function that ignores `message.is_cancelled` therefore runs on, although
its result is refused, and keeps its slot.

An item never uses an attempt because of another one. A crash, or an error that breaks the process, releases
the worker's items as *suspects*. That holds with one slot too: the previous item may not be settled yet, and
a GPU may report its error late. A worker that takes a suspect finishes its other items, notes in the store
that the suspect is alone, and starts nothing until that is settled. Only then does a crash count.
"""
