"""A disk that hangs or is full stops neither the supervisor nor `etcray up`."""

import threading

from etcray.support.disk_thread import WAITING_MAX, DiskThread, LossyOutput


def test_operations_wait_in_order_behind_one_that_hangs_and_their_caller_does_not():
    disk, thawed, written = DiskThread(), threading.Event(), []
    assert disk.submit(lambda: "well", patience=600).result(0) == "well"
    assert not disk.submit(thawed.wait, patience=0.01).done()
    later = [disk.submit(lambda n=n: written.append(n), patience=600) for n in range(WAITING_MAX)]
    assert isinstance(later.pop().exception(0), OSError)
    assert not written
    thawed.set()
    disk.finish(600)
    assert written == list(range(WAITING_MAX - 1))


def test_a_full_disk_costs_only_its_lines(tmp_path):
    disk = DiskThread()
    with open("/dev/full", "w") as full, open(tmp_path / "log", "w") as log:
        print("lost", file=LossyOutput(full, disk), flush=True)
        print("kept", file=LossyOutput(log, disk), flush=True)
        disk.finish(600)
    assert (tmp_path / "log").read_text() == "kept\n"
