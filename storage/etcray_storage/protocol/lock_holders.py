# etcray: pure
"""Lock holders, format 1: the value by which a client says which process asks for a lock or a permit.

    {"etcray_holder":1,"host":"worker-3","pid":4711}

It is the value of these keys, each of which has the process's lease:

    NAME/LEASE                           a lock's holder or waiter; etcd's own clients leave it empty
    /etcray/semaphores/NAME/waiters/...  a waiter for a permit
    /etcray/semaphores/NAME/clients/N    the holder of `holders/N`, created and deleted with that key

The Python client writes it, and the view `locks` reads it. No client compares it. A later format keeps
`BEGINNING`, by which the view tells a lock from an election.
"""

from __future__ import annotations

import json
from typing import Final

BEGINNING: Final = b'{"etcray_holder":'
FORMAT: Final = 1


def encode(host: str, pid: int) -> bytes:
    return b'%s%d,"host":%s,"pid":%d}' % (BEGINNING, FORMAT, json.dumps(host).encode(), pid)
