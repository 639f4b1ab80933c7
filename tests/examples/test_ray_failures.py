"""Restarts of Ray's head, and Ray's memory monitor, on the hosts of production.md under load.

`pytest -s` prints the pauses."""

import itertools
import os
import re
import shutil
import time

import pytest

from etcray_bench import failures
from tests.examples.machine import SECONDS_MAX
from tests.examples.test_production import CONFIG, IN_REPOSITORY, RAY_STARTED, Site
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long(part="ray-failures"),
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="links between machines need root"),
]

DOWN_SECONDS = 10
LONG_DOWN_SECONDS = 90
"""Longer than Ray's timeouts for the head, and than the time after which a member is replaced."""


LIMIT, FULL, FREE = 4096 << 20, 3994 << 20, 1024 << 20
CAUSE = "Ray's memory monitor killed it, because its node used 3.90 of 4.00 GiB"


class Writer:
    """A `steady_writer` on 10.0.0.2, which uses that host's gateway."""

    def __init__(self, site):
        command = f"{IN_REPOSITORY} tests.examples.steady_writer https://10.0.0.2:2379"
        self._terminal = site[2].start(command, until="put ")

    def longest_pause(self, since):
        """Wait for one more put. Returns the longest time between two puts that ended after `since`."""
        now = time.monotonic()
        wait_for(lambda: self._times()[-1] > now, "an acknowledged put", SECONDS_MAX)
        return max(end - start for start, end in itertools.pairwise(self._times()) if end > since)

    def _times(self):
        printed = self._terminal.output
        assert "Traceback" not in printed, printed[-3000:]
        return [float(seconds) for seconds in re.findall(r"^put (.+)\n", printed, re.MULTILINE)]

    def check(self):
        """Stop writing, and fail if an acknowledged put is lost."""
        self._terminal.interrupt()


def use_redis(site):
    """On a fourth host."""
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not on PATH")
    site.boot(4)
    site[4].start("redis-server --bind 10.0.0.4 --protected-mode no", until="Ready to accept")
    others = re.sub(r"RAY_gcs_storage.*\n", "", (site.config / "env").read_text())
    (site.config / "env").write_text(f"{others}RAY_REDIS_ADDRESS=10.0.0.4:6379\n")


@pytest.fixture(params=["rocksdb-direct", "redis-ray"])
def site(request, tmp_path):
    """Configured hosts, with a storage for Ray's head and a transport."""
    storage, transport = request.param.split("-")
    with Site(tmp_path, "hosts", is_lean=True) as site:
        site.boot(1, 2, 3)
        site.create_configuration()
        if storage == "redis":
            use_redis(site)
        settings = site.config / "etcray.yaml"
        settings.write_text(settings.read_text() + f"transport: {transport}\n")
        site.copy_configuration()
        yield site


@pytest.mark.parametrize("fault", ["power", "reboot", "long", "member", "host"])
def test_the_cluster_outlives_the_head(site, fault):
    """A `member` or a `host` is lost while the head is down, which leaves no quorum until the head is back.
    In the `long` outage, `up` and the supervisor are on another host, and live through it."""
    up = site.start_services(launcher=3 if fault == "long" else 1)
    site.wait_until_healthy()
    before = site.members()
    site[1].run(f"etcray move-leader {before[1]['name']}")
    writer = Writer(site)

    lost_at = time.monotonic()
    failures.expect("died")
    if fault == "reboot":
        site.stop(1, "etcray")
        site.stop(1, "ray")
    site.cut_power(1)
    time.sleep(LONG_DOWN_SECONDS if fault == "long" else DOWN_SECONDS)
    print(f"\nputs paused for {writer.longest_pause(lost_at):.1f} s without the head")
    if fault == "member":
        site[3].run(f"kill -9 {before[3]['process_id']}")
    elif fault == "host":
        site.cut_power(3)

    back_at = time.monotonic()
    site.boot(1)
    site.start(1, "ray", RAY_STARTED)
    if fault != "long":
        up = site.start(1, "etcray", "is ready")
        assert "taking over" in up.output
    if fault == "host":
        writer.longest_pause(back_at)
        site.boot(3)
        site.start(3, "ray", RAY_STARTED)
    site.wait_until_healthy()
    print(f"healthy {time.monotonic() - back_at:.0f} s after its boot")
    print(f"puts paused for {writer.longest_pause(back_at):.1f} s meanwhile")
    writer.check()
    site.check_health(2)

    after = site.members()
    for number in (2,) if fault in ("member", "host") else (2, 3):
        assert after[number]["process_id"] == before[number]["process_id"]
    assert after[1]["id"] == before[1]["id"]
    up.wait_for(rf"died at .*: {before[1]['name']} \(pid {before[1]['process_id']} on 10.0.0.1\)")


def test_all_hosts_lose_power(site):
    """The head remembers the supervisor, and starts it before `up` does."""
    site.start_services()
    site.wait_until_healthy()
    before = {one["id"] for one in site.members().values()}
    site[2].run("etcray put greeting hello")
    for number in (1, 2, 3):
        site.cut_power(number)
    back_at = time.monotonic()
    site.boot(1, 2, 3)
    site.copy_configuration()
    site.start_services()
    print(f"\nready {time.monotonic() - back_at:.0f} s after the boot")
    site.wait_until_healthy()
    assert site[2].run("etcray get greeting") == "greeting\nhello\n"
    assert {one["id"] for one in site.members().values()} == before


@pytest.mark.parametrize("site", ["rocksdb-direct"], indirect=True)
def test_the_supervisor_is_replaced_while_ray_still_lists_its_lost_host(site):
    site.start_services(launcher=3)
    site.wait_until_healthy()
    before = site.processes((1,))

    # A new `up` waits for `--replace-after`. It does not become the launcher of another machine's cluster.
    site.cut_power(3)
    site.start(2, "etcray", "starting a new supervisor")
    wait_for(site.status, "the new supervisor")
    site.boot(3)
    site.start(3, "ray", RAY_STARTED)
    up = site.start(3, "etcray", "is ready")
    site.wait_until_healthy()

    # A running `up` acts as soon as the supervisor's host has rebooted, and can stop the successor.
    site.cut_power(2)
    site.boot(2)
    site.start(2, "ray", RAY_STARTED)
    up.wait_for("starting a new supervisor")
    site.wait_until_healthy()
    assert site.processes((1,)) == before
    assert "by another process" not in up.interrupt()
    site[1].retry(f"! kill -0 {' '.join(map(str, before.values()))}")


def use(host, size):
    """Made-up cgroup files tell Ray that this much memory is in use."""
    details = f"anon {size}\nfile 0\nshmem 0\ninactive_file 0\nactive_file 0"
    for name, text in (("max", LIMIT), ("current", size), ("stat", details)):
        (new := host.var / "cgroup/new").write_text(f"{text}\n")
        new.rename(new.with_name(f"memory.{name}"))


def test_killed_actors_are_explained_and_restarted_and_the_manuals_setting_protects_them(tmp_path):
    with Site(tmp_path, "hosts", is_lean=True) as site:
        site.boot(1, 2, 3)
        site.create_configuration()
        site.copy_configuration()
        for number in (1, 2, 3):
            site[number].run("mkdir /var/cgroup && mount --bind /var/cgroup /sys/fs/cgroup")
            use(site[number], FREE)
        for number in (1, 3):
            site[number].run(f"echo RAY_memory_monitor_refresh_ms=250 >>/var/{CONFIG}/env")
        up = site.start_services()
        site.wait_until_healthy()
        before, writer = site.members(), Writer(site)
        use(site[2], FULL)

        failures.expect("died")
        for number, names in ((3, ["gateway-10.0.0.3"]), (1, ["supervisor", "history"])):
            names.append(before[number]["name"])
            use(site[number], FULL)
            for name in names:
                up.wait_for(rf"died at .*: {name} \(pid \d+ on 10.0.0.{number}\): {CAUSE}")
            use(site[number], FREE)
            site.wait_until_healthy()
            assert site.members()[number]["process_id"] != before[number]["process_id"]

        wait_for(lambda: "supervisor" in [one["name"] for one in site.status()["deaths"]], "its own death")
        status, logs = site[1].run("etcray status"), site[1].run("etcray logs supervisor -n 1000")
        for number in (1, 3):
            assert f"on 10.0.0.{number}): {CAUSE}" in status
        for name in ("supervisor", before[1]["name"], before[3]["name"]):
            assert f'death_cause who={name} reason="{CAUSE}"' in logs
        assert site.members()[2]["process_id"] == before[2]["process_id"]
        writer.check()
