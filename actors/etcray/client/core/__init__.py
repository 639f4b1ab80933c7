"""The code that the asyncio client and the blocking client share.

    calls, requests   a call as data: method, request bytes, response parser, and whether it writes
    retry             endpoint rotation and backoff; gateways: finding the current endpoints
    http2             gRPC on one connection; sockets: addresses; tls: certificates
    plain_http        requests that are not gRPC, by HTTP/1.1 or HTTP/2
    identity          the client's user and token
    watching          watches that resume, all on one stream
    caching           a cached prefix at one revision; known_writes: tells it what this process knows
    leases            when leases are renewed, and when they are lost; losses: reports that
    standby           renews queue leases from a second process, standby_program, while the GIL is held
    steps             protocols as generators, and transactions that apply exactly once
    recipes           locks and elections as such protocols; holders: this process's name in a lock
    holder_lease      the lease of a lock or permit; spares: those of dropped queue handles
    sharing           what the clients of one process share; lanes: which connection a call takes
    threads           background threads that need no lock of the program's threads
    task_ends         lets go of the leases and watches that a Ray task has left behind
    forks             separates a forked child from its parent's connections

Modules marked `pure` do no I/O and read no clock, so tests drive them directly.
"""
