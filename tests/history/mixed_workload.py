"""A seeded user of dictionaries, TTLs, locks, semaphores and queues, who records what it does.

It uses only the client's documented calls, so the released client runs it too:
`python mixed_workload.py ENDPOINT SEED STEPS` reads a record from standard input, and prints the longer one.
Nothing else writes meanwhile, so the store's revision after a step is that of the step.
"""

import json
import os
import random
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from etcray.client import Client, LockTimeoutError

DICTIONARIES = ("/config/", "/cache/", "/cache/inner/")
RESULTS = "/results/"
TTL = 600
"""No lease ends unless a step waits for that."""
PATIENCE_SECONDS = 60


def new_record():
    """`changes` are [revision, key, value or None, whether it has a TTL or has expired]."""
    return {"changes": [], "locks": [], "queued": 0}


def wait_until(is_done):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_done():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class User:
    def __init__(self, kv, seed, record, *, names_itself=True):
        self.kv, self.rng, self.record = kv, random.Random(seed), record
        self.process = [socket.gethostname(), os.getpid()] if names_itself else [None, None]

    def run(self, steps):
        """Every kind of step is taken at least once."""
        usual = [
            self.set,
            self.set,
            self.set_many,
            self.modify,
            self.delete,
            self.work,
            self.hold,
            self.give_up,
        ]
        chosen = [*usual, self.expire, self.clear, self.hand_over, self.elect]
        chosen += self.rng.choices(usual, k=steps - len(chosen))
        for step in self.rng.sample(chosen, len(chosen)):
            step()

    @property
    def revision(self):
        return self.kv.get_prefix("/nothing/").revision

    # --- dictionaries and queues ------------------------------------------------------------------

    def _keys(self):
        newest = {key: value for _, key, value, _ in self.record["changes"]}
        return {key for key, value in newest.items() if value is not None}

    def _entry(self):
        prefix = self.rng.choice(DICTIONARIES)
        return self.kv.dict(prefix), prefix, self.rng.choice("abc")

    def _value(self):
        return {"n": len(self.record["changes"]), "text": self.rng.choice(("", "it's", "é"))}

    def _note(self, changes, has_ttl=False, revision=None):
        revision = revision or self.revision
        self.record["changes"] += ([revision, key, changes[key], has_ttl] for key in sorted(changes))

    def set(self):
        (entries, prefix, name), value, ttl = self._entry(), self._value(), self.rng.choice((None, None, TTL))
        entries.set(name, value, ttl=ttl)
        self._note({prefix + name: value}, has_ttl=bool(ttl))

    def set_many(self):
        (entries, prefix, _), values = self._entry(), dict.fromkeys(self.rng.sample("abcd", 2), self._value())
        entries.set_many(values)
        self._note({prefix + name: value for name, value in values.items()})

    def modify(self):
        (entries, prefix, _), value = self._entry(), self._value()
        entries.modify("modified", lambda _: value, default=None)
        self._note({prefix + "modified": value})

    def delete(self):
        entries, prefix, name = self._entry()
        if entries.delete(name):
            self._note({prefix + name: None})

    def clear(self):
        self.kv.dict(prefix := self.rng.choice(DICTIONARIES)).clear()
        self._note(dict.fromkeys(key for key in self._keys() if key.startswith(prefix)))

    def expire(self):
        (entries, prefix, _), value, before = self._entry(), self._value(), self.revision
        entries.set("brief", value, ttl=0.01)
        self._note({prefix + "brief": value}, has_ttl=True, revision=before + 1)
        wait_until(lambda: self.kv.get(prefix + "brief") is None)
        self._note({prefix + "brief": None}, has_ttl=True)

    def work(self):
        with self.kv.queue("jobs", ttl=TTL) as queue:
            queue.put(value := self._value())
            message, name = queue.get(PATIENCE_SECONDS), str(self.record["queued"])
            message.ack(self.kv.dict(RESULTS).prepare_set(name, message.value))
            self._note({RESULTS + name: value})
        self.record["queued"] += 1

    # --- locks and permits ------------------------------------------------------------------------

    def _lock(self):
        return self.rng.choice((("lock", "/locks/a"), ("lock", "/locks/a/b"), ("permit", "gpu/0")))

    def _take(self, kind, name, timeout, permits=1, ttl=TTL):
        if kind == "permit":
            with suppress(LockTimeoutError):
                return self.kv.semaphore(name, permits, ttl=ttl).acquire(timeout)
            return None
        lock = self.kv.lock(name, ttl=ttl)
        return lock if lock.acquire(timeout) else None

    def _request(self, kind, name, outcome, requested, acquired=None, ended=None):
        host, pid = self.process
        request = {"kind": kind, "name": name, "host": host, "pid": pid, "outcome": outcome}
        request |= {"request_revision": requested, "acquire_revision": acquired, "end_revision": ended}
        self.record["locks"].append(request)
        return request

    def acquire(self, kind, name, **options):
        held = self._take(kind, name, PATIENCE_SECONDS, **options)
        return held, self._request(kind, name, "held", held.fencing_token, held.fencing_token)

    def release(self, held, request):
        revision = self.revision + 1
        held.release()
        request |= {"outcome": "released", "end_revision": revision}

    def try_in_vain(self, kind, name, **options):
        before = self.revision
        assert self._take(kind, name, 0, **options) is None
        self._request(kind, name, "gave up", before + 1, ended=before + 2)

    def hold(self):
        held = self.acquire(*self._lock())
        self.set()
        self.release(*held)

    def give_up(self):
        held = self.acquire(*(lock := self._lock()))
        self.try_in_vain(*lock)
        self.release(*held)

    def hand_over(self):
        for lock in (("lock", "/locks/a"), ("permit", "gpu/0")):
            first, before = self.acquire(*lock), self.revision
            with ThreadPoolExecutor(1) as pool:
                waiting = pool.submit(self._take, *lock, PATIENCE_SECONDS)
                wait_until(lambda before=before: self.revision > before)
                self.set()
                self.release(*first)
                second = waiting.result()
            self.release(second, self._request(*lock, "held", before + 1, self.revision))

    def elect(self):
        with self.kv.election("/locks/leader", ttl=TTL) as election:
            election.campaign("me")


def _run_as_the_release(endpoint, seed, steps):
    """The caller holds the lock `/locks/shared`, and one of the two permits of `shared`. This process dies
    with a lock."""
    kv = Client(endpoint, timeout=PATIENCE_SECONDS)
    user = User(kv, seed, json.load(sys.stdin), names_itself=False)
    user.try_in_vain("lock", "/locks/shared")
    permit = user.acquire("permit", "shared", permits=2)
    user.try_in_vain("permit", "shared", permits=2)
    user.release(*permit)
    user.run(steps)
    _held = user.acquire("lock", "/locks/left", ttl=3)
    print(json.dumps(user.record), flush=True)
    os._exit(0)


if __name__ == "__main__":
    _run_as_the_release(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
