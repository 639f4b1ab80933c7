"""What Ray tasks leave behind in their workers, and what they must keep."""

import asyncio
import sys
import threading
import time

import pytest
import ray

from etcray_bench.programs import adders, crawler, tasks
from tests.waiting import wait_for

pytestmark = pytest.mark.cluster

TTL = 5


@pytest.fixture
def kv(cluster):
    with cluster.client(60) as client:
        yield client


@pytest.mark.long(part="scenarios")
def test_sockets_threads_and_leases_do_not_grow_with_the_tasks(cluster):
    assert list(tasks.soak(cluster, 600, at_once=2))[-1].startswith("600 tasks")


def test_the_crawler_stores_each_page_once(cluster):
    (line,) = crawler.compare(cluster, size=20, turns=1, workers=2)
    assert "requests and" in line


def test_additions_are_exact_while_a_leader_and_a_gateway_are_killed(cluster):
    assert "each counted once" in asyncio.run(adders.run(cluster, adders=100, kills=2))


def test_a_task_keeps_only_what_something_still_refers_to(kv, prefix):
    def take_everything(kv, name):
        """Returns the handles, and the IDs of their leases."""
        lock, election = kv.lock(f"{name}/lock", TTL), kv.election(f"{name}/election", TTL)
        session, lease, queue = kv.session(TTL).open(), kv.lease(TTL), kv.queue(name, ttl=TTL)
        lock.acquire()
        election.campaign("me")
        lease.keep_alive()
        queue.put("item")
        permit, message = kv.semaphore(name, 1, TTL).acquire(), queue.get()
        leases = [lock.place.lease_id, election.place.lease_id, session.lease.id, lease.id]
        leases += [permit._lease.id, message.hold.holder.lease.id]
        kv.dict(f"{prefix}leases/")[name.removeprefix(prefix)] = leases
        return lock, election, session, lease, permit, message

    def fail(kv, name):
        held = take_everything(kv, name)
        raise ValueError(len(held))

    def work_on(kv, name):
        message = take_everything(kv, name)[-1]
        while kv.get(f"{prefix}enough") is None:
            time.sleep(0.2)
        message.ack()

    @ray.remote(num_cpus=0)
    def task(kv, ending):
        name = prefix + ending
        match ending:
            case "returns":
                take_everything(kv, name)
            case "raises":
                fail(kv, name)
            case "cycle" | "traceback":
                try:
                    fail(kv, name)
                except ValueError as error:
                    saved = error
                if ending == "traceback":
                    sys.saved_by_a_test = saved
            case "global":
                sys.held_by_a_test = take_everything(kv, name)
            case "thread":
                threading.Thread(target=work_on, args=(kv, name)).start()
                while ending not in kv.dict(f"{prefix}leases/"):
                    time.sleep(0.05)
            case "running":
                work_on(kv, name)
            case "copied":
                return take_everything(kv, name)[3]
        return None

    @ray.remote(num_cpus=0)
    class Holder:
        def take(self, kv):
            self.message = take_everything(kv, f"{prefix}actor")[-1]

    holder, running = Holder.remote(), task.remote(kv, "running")
    ray.get(holder.take.remote(kv))
    message = take_everything(kv, f"{prefix}script")[-1]
    leases = kv.dict(f"{prefix}leases/")
    wait_for(lambda: "running" in leases, "the task that goes on")
    for ending in ("global", "thread", "copied", "returns", "raises", "cycle", "traceback"):
        ray.wait([task.remote(kv, ending)])
    taken = leases.snapshot()
    kept = {taken["copied"][3]}.union(
        *(taken[name] for name in ("running", "actor", "script", "global", "thread", "traceback"))
    )
    released = set().union(*taken.values()) - kept
    assert (len(kept), len(released)) == (37, 23)
    wait_for(lambda: not released & {*kv.leases()}, lambda: f"{taken} and {kv.leases()}")
    assert kept <= {*kv.leases()}
    kv.put(f"{prefix}enough", "")
    ray.get(running)
    message.ack()
    wait_for(lambda: kv.queue(f"{prefix}thread").join(0), "the thread's end")
    ray.kill(holder)


def test_a_retry_gets_the_lock_of_its_failed_attempt_and_the_watch_of_that_attempt_ends(kv, prefix):
    @ray.remote(num_cpus=0, retry_exceptions=[ValueError], max_retries=1)
    def task(kv):
        assert kv.lock(f"{prefix}lock", TTL).acquire(timeout=60)
        if kv.counter(prefix).add() == 1:
            kv.watch(f"{prefix}watched")
            raise ValueError

    ray.get(task.remote(kv))
    wait_for(lambda: not any(prefix[:-1] in (name or "") for name in kv.watchers(2)), "no watcher")
