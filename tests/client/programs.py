"""Ordinary programs that use the client beside other things: `python programs.py NAME ENDPOINT`.

They use only the public API, so that the Python of an earlier release can run them too."""

import asyncio
import code
import gc
import logging
import logging.handlers
import multiprocessing
import os
import random
import signal
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from etcray import AsyncClient, Client

KEY = f"/programs/{uuid.uuid4().hex}/"
SECONDS = 30


def while_calling(kv, handler, times):
    """Run the handler at random moments of the main thread's calls."""
    moments, done = random.Random(1), []
    signal.signal(signal.SIGALRM, lambda *_: done.append(handler()))
    for count in range(times):
        signal.setitimer(signal.ITIMER_REAL, moments.uniform(0.0001, 0.005))
        while len(done) == count:
            kv.put(KEY + "progress", "")


def handler_saves_its_state(endpoint):
    def save():
        with Client(endpoint, SECONDS) as own, own.lock(KEY + "lock", 60), own.watch(KEY + "state") as watch:
            own.put(KEY + "state", "saved")
            assert next(watch).value == b"saved"

    while_calling(Client(endpoint, SECONDS), save, 20)


def handler_uses_the_interrupted_client(endpoint):
    kv = Client(endpoint, SECONDS)
    while_calling(kv, lambda: kv.put(KEY + "state", "saved"), 20)


def handler_waits_for_a_thread(endpoint):
    with ThreadPoolExecutor(1) as pool, Client(endpoint, SECONDS) as other:
        while_calling(Client(endpoint, SECONDS), lambda: pool.submit(other.get, KEY).result(), 20)


def finalizer_closes_its_client(endpoint):
    class Job:
        def __init__(self):
            self.kv, self.itself = Client(endpoint, SECONDS), self
            self.changes = self.kv.watch(KEY + "config")

        def __del__(self):
            self.kv.close()

    def work():
        for _ in range(60):
            Job()
            kv.get_prefix(KEY)

    kv = Client(endpoint, SECONDS)
    work()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(work).result()
    gc.collect()


def threads_open_and_close_clients(endpoint):
    def add(_):
        with Client(endpoint, SECONDS) as kv, kv.lock(KEY + "lock", 60):
            values = kv.dict(KEY + "values/")
            values["sum"] = total = values.get("sum", 0) + 1
            return total

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(add, range(30))) == [*range(1, 31)]


def forks_under_a_lock(endpoint):
    def child():
        with kv, kv.lock(KEY + "child", 60):
            kv.counter(KEY).add()

    with Client(endpoint, SECONDS) as kv, kv.lock(KEY + "parent", 60):
        for _ in range(3):
            process = multiprocessing.get_context("fork").Process(target=child)
            process.start()
            process.join()
        assert kv.counter(KEY).get() == 3


def helper_closes_the_client_under_a_lock(endpoint):
    async def main():
        kv = AsyncClient(endpoint, SECONDS)
        async with kv.lock(KEY, 60), kv:
            await kv.get(KEY)

    asyncio.run(main())
    kv = Client(endpoint, SECONDS)
    with kv.lock(KEY, 60), kv:
        kv.get(KEY)


def service_leaves_its_session_to_expire(endpoint):
    async def serve():
        async with AsyncClient(endpoint, SECONDS) as kv:
            await kv.session(600, on_lost=lambda: sys.exit(1)).open()

    asyncio.run(serve())
    with Client(endpoint, SECONDS) as kv:
        kv.session(600, on_lost=lambda: os._exit(1)).open()


def task_finishes_after_its_client_is_closed(endpoint):
    async def work():
        async with kv.lock(KEY, 600):
            await asyncio.create_task(kv.close())
            await asyncio.sleep(0.01)

    kv = AsyncClient(endpoint, SECONDS)
    asyncio.run(work())


def finalizer_runs_at_exit(endpoint):
    class Service:
        def __init__(self):
            self.kv = Client(endpoint.replace("127.0.0.1", "localhost"), SECONDS)
            self.kv.session(600, on_lost=print).open()

        def __del__(self, key=KEY, leave=os._exit):
            self.kv.put(key, "stopped")
            self.kv.close()
            leave(0)

    with ThreadPoolExecutor() as threads:
        globals()["service"] = threads.submit(Service).result()
    sys.exit(1)  # unless the finalizer succeeds


def log_handler_writes_to_the_store(endpoint):
    class ToStore(logging.Handler):
        def emit(self, record):
            with Client(endpoint, SECONDS) as own:
                own.put(KEY + "log", self.format(record))

    logging.getLogger().addHandler(ToStore())
    with Client(endpoint, SECONDS) as kv, kv.watch(KEY + "log") as log:
        kv.find_lease(kv.session(5, on_lost=lambda: 1 / 0).open().lease).revoke()
        assert any(b"ZeroDivisionError" in event.value for event in log)


def notebook_is_interrupted(endpoint):
    """As in a notebook, the last exception stays in `sys.last_value`."""

    def write():
        while not is_over.is_set():
            other.put(KEY + "background", "")

    def press_ctrl_c(_number, frame):
        while frame is not None:
            if frame.f_code.co_name == "train":
                raise KeyboardInterrupt
            frame = frame.f_back

    def train(kv):
        signal.setitimer(signal.ITIMER_REAL, moments.uniform(0.0001, 0.01), 0.5)
        while True:
            kv.put(KEY + "step", "")

    moments, is_over, other = random.Random(2), threading.Event(), Client(endpoint, SECONDS)
    signal.signal(signal.SIGALRM, press_ctrl_c)
    notebook = code.InteractiveInterpreter({"train": train, "Client": Client})
    notebook.write = len
    with ThreadPoolExecutor(1) as pool, other.lock(KEY + "lock", 60):
        writer = pool.submit(write)
        try:
            for _ in range(30):
                notebook.runsource(f"train(Client({endpoint!r}, {SECONDS}))")
                other.put(KEY + "between", "")
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            is_over.set()
        writer.result()


def start_ray():
    import ray

    ray.init(address="local", num_cpus=2, include_dashboard=False)
    return ray


def task_logs_an_exception(endpoint):
    def fail(detail):
        raise ValueError

    def task(kv):
        sys.session_of_a_program = getattr(sys, "session_of_a_program", None) or kv.session(60).open()
        logging.getLogger("task").addHandler(kept := logging.handlers.BufferingHandler(10))
        try:
            fail("detail")
        except ValueError:
            logging.getLogger("task").exception("failed")
        until = time.monotonic() + 3
        while time.monotonic() < until:
            tuple(str(number) for number in range(200))
        return kept.buffer[0].exc_info[2].tb_next.tb_frame.f_locals["detail"]

    ray = start_ray()
    remote = ray.remote(num_cpus=2)(task)
    assert ray.get([remote.remote(Client(endpoint, SECONDS)) for _ in range(3)]) == ["detail"] * 3


def ray_data_adds_up(endpoint):
    def add(batch):
        with kv.semaphore(KEY, 1, 60):
            kv.counter(KEY).add(batch["id"].sum())
        return batch

    kv = Client(endpoint, SECONDS)
    start_ray().data.range(100, override_num_blocks=5).map_batches(add).materialize()
    assert kv.counter(KEY).get() == sum(range(100))


def ray_serve_counts_requests(endpoint):
    from ray import serve

    @serve.deployment
    class Visits:
        async def __call__(self):
            async with AsyncClient(endpoint, SECONDS) as kv, kv.lock(KEY, 60):
                return await asyncio.to_thread(Client(endpoint, SECONDS).counter(KEY).add)

    start_ray()
    serve.start(proxy_location="Disabled")
    visits = serve.run(Visits.bind(), route_prefix=None)
    responses = [visits.remote() for _ in range(12)]
    assert sorted(response.result() for response in responses) == [*range(1, 13)]
    serve.shutdown()


PLAIN = (
    handler_saves_its_state,
    handler_uses_the_interrupted_client,
    handler_waits_for_a_thread,
    finalizer_closes_its_client,
    threads_open_and_close_clients,
    forks_under_a_lock,
    helper_closes_the_client_under_a_lock,
    service_leaves_its_session_to_expire,
    task_finishes_after_its_client_is_closed,
    finalizer_runs_at_exit,
    log_handler_writes_to_the_store,
    notebook_is_interrupted,
)
ON_RAY = (task_logs_an_exception, ray_data_adds_up, ray_serve_counts_requests)

if __name__ == "__main__":
    globals()[sys.argv[1]](sys.argv[2])
