"""The asyncio client. After an edit, run `.build/blocking_client.py` to regenerate the blocking client.

    client                 the public methods; caller: failover and retries; login, auth: tokens and users
    lease, lock            leases and sessions; locks and elections
    change_feed            `changes()`
    cached_view            `cached()`
    loops                  state for each event loop that uses a client
    object_base            runs the protocols of `core.steps`
    containers, queue, synchronization   the handles of distributed objects
    channels, watch, keep_alive          connections, the watch stream, and lease renewal

The last three have hand-written counterparts in `client.sync`, because threads need locks there and tasks
do not. Change both together.
"""
