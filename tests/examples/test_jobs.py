"""Jobs, Ray Client, and Ray nodes on which etcray is not installed."""

import json
import os
import re
import signal
import subprocess
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path

import pytest

from etcray.support.processes import descendants
from etcray_bench import failures
from tests.cluster.hosts import Hosts
from tests.examples.blocks import example
from tests.examples.machine import ADDRESS, HOME, Machine

pytestmark = pytest.mark.cluster

SMALL = "--num-cpus=1 --object-store-memory=80000000 --disable-usage-stats --include-log-monitor=false"
HEAD = f"start --head --node-ip-address={ADDRESS} --no-monitor {SMALL}"
SETTINGS = "export RAY_AUTH_MODE=disabled RAY_worker_niceness=0 RAY_raylet_start_wait_time_s=120"

JOB = """
import ray
from etcray import Cluster
from etcray.client import SqlError

cluster = Cluster.launch(nodes=1, name="jobs", data_dir="./jobs-data", history=False)


@ray.remote(num_cpus=0, runtime_env=cluster.runtime_env)
def work(given):
    with given.client() as kv:
        lease = kv.lease(600)
        kv.put("from", "task", lease=lease)
    return given, lease, SqlError(3, "wrong", "invalid")


copy, lease, error = ray.get(work.remote(cluster))
assert copy.status().serving and lease.time_to_live(keys=True).keys == (b"from",)
assert error.reason == "invalid"
assert cluster.map(abs, [-1], name="one", progress=False) == [1]
"""


def python_without(directory, *names):
    """An environment with everything that this one has, except what has one of these names."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
    (packages,) = directory.glob("lib/python*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if not any(name in path.name for name in names):
            (packages / path.name).symlink_to(path)


def start_bare_ray(machine, options=""):
    python_without(machine.var / "bare", "etcray")
    ray = "env -u PYTHONPATH /var/bare/bin/python -m ray.scripts.scripts"
    machine.run(f"{SETTINGS}; {ray} {HEAD} --include-dashboard=false {options}")


def member_of(machine):
    return json.loads(machine.run("etcray status --json 2>/dev/null"))["members"][0]


@pytest.mark.long(part="options")
def test_a_job_ships_etcray_keeps_its_data_out_of_the_cache_and_leaves_a_cluster_that_heals(tmp_path):
    with Machine(tmp_path) as machine:
        start_bare_ray(machine)
        printed = machine.run("etcray up --address auto --runtime-env off --data-dir unused || echo exit $?")
        assert f"etcray cannot run on Ray node {ADDRESS} (machine): etcray is not installed" in printed
        assert printed.endswith("exit 1\n")

        # As `ray job submit --working-dir` runs it, which needs Ray's dashboard.
        package = "tmp/runtime_resources/working_dir_files/_ray_pkg_1"
        (machine.var / package).mkdir(parents=True)
        (machine.var / package / "job.py").write_text(JOB)
        printed = machine.run(f"(cd /var/{package}; RAY_JOB_CONFIG_JSON_ENV_VAR={{}} python job.py)")
        assert f"using {HOME}/jobs-data for jobs-data" in printed
        assert not (machine.var / package / "jobs-data").exists()

        member = member_of(machine)
        again = machine.run(f"(cd /var/{package}; RAY_JOB_CONFIG_JSON_ENV_VAR={{}} python job.py)")
        assert "taking over 'jobs', which still runs" in again
        assert member["data_directory"] == f"{HOME}/jobs-data/jobs/member1"
        failures.expect("died", process=member["process_id"])
        machine.run(f"kill -9 {member['process_id']}")
        value = f"etcray get from --print-value-only --endpoints {ADDRESS}:2379 --command-timeout 120"
        assert machine.run(value) == "task\n"
        assert re.search(
            rf"^jobs .*/1 +{ADDRESS}:2379 +{HOME}/jobs-data/jobs ", machine.run("etcray list"), re.M
        )


def test_the_examples_on_nodes_without_etcray(tmp_path):
    with Machine(tmp_path) as machine:
        start_bare_ray(machine)
        machine.run("export ETCRAY_NODES=1")
        _down, up = example("ray-cluster.md", "--runtime-env").splitlines()
        assert "shipping it" in machine.run(up)
        assert re.search(r"revision \d+", machine.python(example("ray-cluster.md", "cluster.runtime_env")))
        assert re.search(r"^jobs +ready +1/1 ", machine.run(example("ray-cluster.md", "etcray list")), re.M)
        process = member_of(machine)["process_id"]
        machine.run(f"grep -qzx TZ=UTC /proc/{process}/environ")
        assert int(machine.run(f"cat /proc/{process}/oom_score_adj")) < 1000


GREEDY = """
import time
import ray

def grow():
    held = []
    for _ in range(40):  # at most 4 GB
        held.append(b"x" * 100_000_000)
        time.sleep(0.2)

ray.init("auto")
for retries in (1, 0):
    try:
        ray.get(ray.remote(num_cpus=0, max_retries=retries)(grow).remote())
    except ray.exceptions.OutOfMemoryError:
        print("killed with retries", retries)
"""


@pytest.mark.long(part="larger")
def test_the_memory_monitor_kills_tasks_and_not_the_member(tmp_path):
    sizes = dict(re.findall(r"(\w+): +(\d+)", Path("/proc/meminfo").read_text()))
    total, available = int(sizes["MemTotal"]), int(sizes["MemAvailable"])
    if available < 8_000_000:
        pytest.skip("needs 8 GB of free memory")
    with Machine(tmp_path) as machine:
        machine.run(f"export RAY_memory_usage_threshold={(total - available + 2_500_000) / total:.3f}")
        machine.run("export RAY_task_oom_retries=1")  # the default has no limit
        start_bare_ray(machine)
        machine.run("etcray up --address auto --nodes 1 --no-history --runtime-env ship --detach")
        before = member_of(machine)["process_id"]
        failures.expect("died", matching="who=supervisor")  # Ray restarts it, so it is killed before members
        printed = machine.python(GREEDY)
        assert re.findall(r"^killed with retries (\d)", printed, re.M) == ["1", "0"]
        machine.run(f"kill -0 {before}; etcray put a 1 --endpoints {ADDRESS}:2379 --command-timeout 120")
        machine.run(f"kill -0 {before}")


OPERATING = f"""
import ray
from etcray import Cluster

ray.init("ray://{ADDRESS}:10001")
with Cluster.connect("remote") as cluster:
    assert cluster.runtime_env["py_modules"]
    assert cluster.configure(quota_backend_bytes="8G")
    assert all(cluster.client_urls(cluster.status()).values())
    cluster.backup("/var/backups/remote")
"""


@pytest.mark.long(part="options")
def test_through_ray_client(tmp_path):
    with Machine(tmp_path) as machine:
        # gRPC's fork handlers sometimes kill the process that Ray Client's proxy starts for a client.
        machine.run("export GRPC_ENABLE_FORK_SUPPORT=0")
        start_bare_ray(machine, "--ray-client-server-port=10001")
        machine.retry(f": </dev/tcp/{ADDRESS}/10001")  # `ray start` does not wait for the Ray Client server
        machine.run("mkdir laptop; cd laptop; export ETCRAY_RUN_DIR=/var/laptop-run")
        assert f"2 ('{ADDRESS}:2390',)" in machine.python(example("ray-cluster.md", "ray://"))
        assert (machine.home / "remote-data/remote/member1").is_dir()

        where = f"--address ray://{ADDRESS}:10001"
        machine.run(f"etcray up {where} --name remote --data-dir remote-data --detach")
        assert machine.run(f"etcray get greeting --print-value-only --endpoints {ADDRESS}:2390") == "hello\n"
        machine.python(OPERATING)
        assert (machine.var / "backups/remote").is_dir()
        assert "cluster remote is stopped" in machine.run("etcray down")
        assert not any((machine.home / "laptop").iterdir())


ON_EACH_HOST = """
import ray, sys
from etcray import Cluster
from ray._private.runtime_env.packaging import pin_runtime_env_uri

cluster = Cluster.connect("jobs")
# When this reference ends, Ray deletes the package unless something else refers to it.
pin_runtime_env_uri(cluster.runtime_env["py_modules"][0], expiration_s=1)
first = ray.remote(num_cpus=0, runtime_env=cluster.runtime_env)(lambda kv: kv.endpoints[0])
for address in sys.argv[1:]:
    print(ray.get(first.options(resources={f"node:{address}": 0.01}).remote(cluster.client())))
"""


@pytest.fixture
def hosts(monkeypatch):
    # Old workers outlive their head for as long as the test needs them; no pin keeps the package.
    monkeypatch.setenv("RAY_gcs_rpc_server_reconnect_timeout_s", "3600")
    monkeypatch.setenv("RAY_RUNTIME_ENV_TEMPORARY_REFERENCE_EXPIRATION_S", "0")
    started = Hosts(3)
    yield started
    started.end()


def outcome(hosts, *command):
    process = hosts.start(1, *command)
    out, err = process.communicate(timeout=180)
    return process.returncode, out + err


def join(hosts, number, address, python=sys.executable):
    ray = ("env", "-u", "PYTHONPATH", str(python), "-m", "ray.scripts.scripts", "start", *SMALL.split())
    hosts.run(number, *ray, f"--address={address}", f"--node-ip-address={Hosts.address(number)}")


def up_on_host_2(hosts, address):
    where = ("--address", address, "--name=jobs", f"--data-dir={hosts.directory}/data")
    return (
        "etcray",
        "up",
        *where,
        "--nodes=1",
        "--no-history",
        f"--members-on={Hosts.address(2)}",
        "--detach",
    )


def put_through(hosts, number):
    hosts.run(1, "etcray", "put", "a", "1", f"--endpoints={Hosts.address(number)}", "--command-timeout=120")


@pytest.mark.long(part="options")
def test_a_node_that_joins_later_gets_the_package(hosts, tmp_path):
    python_without(tmp_path / "bare", "etcray")
    address = hosts.start_ray(1)
    join(hosts, 2, address, tmp_path / "bare/bin/python")
    hosts.run(1, *up_on_host_2(hosts, address))
    first = hosts.run(1, "python", "-c", ON_EACH_HOST, Hosts.address(2)).split()[-1]
    assert first == f"{Hosts.address(2)}:2379"
    join(hosts, 3, address, tmp_path / "bare/bin/python")
    put_through(hosts, 3)


@pytest.mark.long(part="options")
def test_members_are_recognised_without_their_launcher_and_without_their_head(hosts):
    up = up_on_host_2(hosts, hosts.start_ray(1, 2))
    launcher = json.loads(hosts.run(1, *up, "--json"))["process_id"]
    hosts.run(1, "kill", "-9", str(launcher))
    code, printed = outcome(hosts, *up)
    assert code == 0, printed
    assert "taking over 'jobs', which still runs" in printed

    # The gateway has served no request yet.
    failures.expect("died")
    for process in descendants(hosts._power[1]):  # the head and the launcher; their host stays
        with suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
    serving = f"cluster jobs still serves at {Hosts.address(2)}:2379 with member1"
    for command, wanted in ((("etcray", "status"), 0), (up, 1)):
        code, printed = outcome(hosts, *command)
        assert serving in printed
        assert code == wanted
    for words in ((), ("--address=auto",), (f"--endpoints={Hosts.address(2)}",)):
        assert f"{serving}; member1 leads" in hosts.run(2, "etcray", "status", *words)
    assert outcome(hosts, "etcray", "status", "--require=healing")[0] == 4

    # On another port, so that it does not reject the old worker in the middle of the test.
    head = ("--head", "--port=6380", f"--node-ip-address={Hosts.address(1)}", "--include-dashboard=false")
    hosts.run(1, "ray", "start", *head, "--no-monitor", *SMALL.split())
    assert "unsupervised" in hosts.run(1, "etcray", "list")
    code, printed = outcome(hosts, *up_on_host_2(hosts, f"{Hosts.address(1)}:6380"))
    assert f"Error: {serving}" in printed
    assert code == 1
    put_through(hosts, 2)
