"""Examples that install etcray from a checkout. pip gets its packages from a folder that is filled first."""

import configparser
import os
import re
import shutil
import subprocess
import sys
import tomllib

import pytest

from etcray_storage.protocol.versions import NEWEST
from tests.examples.blocks import example
from tests.examples.test_own_experiment import run_own_experiment
from tests.manual.markdown import ROOT
from tests.upgrade.releases import RELEASED

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3600)]

INSTALL_SECONDS = 900
WITHOUT_COMPILER = "CC=false PIP_COMPILE=0"
"""Saves minutes, and the bytecode of unused modules. `.ci/run` and `test_experiments` do compile."""


@pytest.fixture(scope="module")
def wheels(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheels")
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [*settings["build-system"]["requires"], "editables", *settings["project"]["dependencies"]]
    if request.config.getoption("--long"):  # only those tests install extras
        for extra in settings["project"]["optional-dependencies"].values():
            wanted += [name for name in extra if not name.startswith("etcray")]
    subprocess.run([sys.executable, "-m", "pip", "wheel", "-q", "-w", directory, *wanted], check=True)
    return directory


@pytest.fixture
def checkout(machine, wheels):
    """A machine without etcray, in a clone of this repository's last commit."""
    subprocess.run(["git", "clone", "-q", ROOT, machine.home / "etcray"], check=True)
    machine.run(f"PYTHONPATH=\ncd etcray\nPIP_FIND_LINKS={wheels}\nPATH={sys.base_prefix}/bin:${{PATH#*:}}")
    yield machine
    machine.close()
    shutil.rmtree(machine.var)


def test_the_first_command_of_the_readme(checkout):
    checkout.run(WITHOUT_COMPILER)
    command = example("/README.md", "pip install -q . ")
    up = checkout.start(command, until="endpoint 127.0.0.1:2379", seconds=INSTALL_SECONDS)
    assert checkout.run(".venv/bin/etcray put greeting hello") == "OK\n"
    assert up.interrupt().endswith("stopped\n")


@pytest.mark.long(part="versions")
def test_installation_and_rolling_upgrade(checkout):
    """As `tests/upgrade/test_rolling_upgrade.py`, but with pip and the commands of the manual."""
    checkout.run(f"{WITHOUT_COMPILER}\ngit checkout -q {RELEASED}")
    checkout.run(example("quick-start.md", "pip install"), seconds=INSTALL_SECONDS)
    assert RELEASED in checkout.run("etcray --version")
    checkout.run("etcray up --detach && etcray put greeting hello && git checkout -q -")
    checkout.run("etcray sql 'SELECT 1'")  # a history of the release must not be starting during pip's work
    checkout.run(example("upgrades.md", "etcray restart"), seconds=INSTALL_SECONDS)
    assert RELEASED not in checkout.run("etcray --version")
    assert re.search(rf"(?s)(restarted once.*){{5}}cluster version {NEWEST}\n", checkout.run("etcray status"))
    assert checkout.run("etcray get greeting") == "greeting\nhello\n"


IMPORTED_BY_ACTORS = ("ray.dag", "etcray.member.opened", "etcray.supervisor.actor", "etcray.cluster")
NOTIFICATIONS = """
import os, socket
server = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
server.bind("/var/tmp/notify")
os.chmod("/var/tmp/notify", 0o777)
print("listening")
while True:
    print(server.recv(1000).decode())
"""


@pytest.mark.long(part="installing")
@pytest.mark.skipif(os.geteuid() != 0, reason="useradd needs root")
def test_the_service(checkout):
    """The machine has no systemd, so the test starts the unit's command as systemd would."""
    for folder in ("etc", "opt"):
        layers = f"lowerdir=/{folder},upperdir=/var/{folder}-upper,workdir=/var/{folder}-work"
        checkout.run(f"mkdir /var/{folder}-{{upper,work}} && mount -t overlay overlay -o {layers} /{folder}")
    checkout.run(f"cp /var/hosts /etc/hosts\n{WITHOUT_COMPILER}\nPATH=/usr/bin:$PATH")
    checkout.run(example("configuration.md", "useradd"), seconds=INSTALL_SECONDS)
    # The service's user cannot write bytecode, so each of its processes would compile Ray again.
    checkout.run(f"/opt/etcray/bin/python -c 'import {', '.join(IMPORTED_BY_ACTORS)}'")

    unit = configparser.ConfigParser()
    unit.read_string(example("configuration.md", "[Unit]"))
    service = unit["Service"]
    user, state = service["User"], f"/var/lib/{service['StateDirectory']}"
    checkout.run(f"install -d -o {user} -m {service['StateDirectoryMode']} {state}")
    systemd = checkout.start(f"python3 - <<'EOF'{NOTIFICATIONS}EOF", until="listening")
    variables = f"HOME={state} USER={user} TMPDIR=$TMPDIR PATH=/usr/bin NOTIFY_SOCKET=/var/tmp/notify"
    as_user = f"env -i -C / {variables} setpriv --reuid {user} --regid {user} --init-groups"
    up = checkout.start(f"{as_user} {service['ExecStart']} &\necho $! >/var/tmp/pid\nwait $!", until="ready")
    systemd.wait_for("READY=1")

    assert "is ready" in checkout.run(example("configuration.md", "runuser"))
    checkout.run("kill -TERM $(cat /var/tmp/pid)")
    up.wait()
    systemd.wait_for("STOPPING=1")


@pytest.mark.long(part="installing")
def test_development_setup_and_recording_a_release(checkout):
    checkout.run(example("development.md", "install -e '.[dev]'"), seconds=INSTALL_SECONDS)
    assert "passed" in checkout.run(".venv/bin/pytest -q tests/raft/test_election.py")
    checkout.run(example("development.md", "git worktree"), seconds=INSTALL_SECONDS)
    new = re.findall(r"\?\? tests/upgrade/(\w+)_by_", checkout.run("git status --short"))
    assert new == ["offered", "pickled", "sent", "spoken", "stored"]


@pytest.mark.long(part="installing")
def test_experiments(checkout):
    checkout.run("python3 -m venv .venv && . .venv/bin/activate")
    checkout.run(example("experiments.md", "pip install"), seconds=INSTALL_SECONDS)
    assert checkout.run("find .venv -path '*/etcray_bench/*.so'")
    run_own_experiment(checkout)
    checkout.run(WITHOUT_COMPILER)
    printed = checkout.run(example("experiments.md", "first-minutes"), seconds=INSTALL_SECONDS)
    assert re.search(r"(?s)total_seconds.*memory_mib", printed)


@pytest.mark.long(part="versions")
def test_dependency_floors():
    """Outside a machine, because it needs other versions of all packages."""
    script = "unset PYTHONPATH ETCRAY_TEST_WHEEL\n" + example("development.md", ".ci/floors")
    subprocess.run(["bash", "-ec", script], cwd=ROOT, check=True)
