"""`etcray user`, `role` and `auth`, compared with etcdctl; and how commands take credentials."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from select import select
from unittest.mock import ANY

import pytest
from typer.testing import CliRunner

from etcray.cli.main import app, exit_code_of
from etcray.client import Client
from etcray_bench.etcd import EtcdCluster
from tests.cluster.test_cli_watch import lines, start
from tests.etcd_tools import require_etcd, require_etcdctl
from tests.waiting import wait_for

pytestmark = pytest.mark.slow

PASSWORD = "s3cret"
ROOT = {"ETCRAY_USER": f"root:{PASSWORD}", "ETCDCTL_USER": f"root:{PASSWORD}"}

CONVERSATION = (
    "user add ann:pw; user add ann:pw; user add bob --interactive=false; user add carl --no-password; "
    "user add dora --new-user-password=x; user add :; user list; user get ann; user get nobody; role add r; "
    "role add r; user grant-role ann r; user grant-role ann zz; user get ann; "
    "role grant-permission r read a; role grant-permission r WRITE b c; "
    "role grant-permission r readwrite d --prefix; "
    "role grant-permission r readwrite z --from-key; role grant-permission r read '' --prefix; "
    "role grant-permission r read ''; role grant-permission r bad x; role grant-permission r read x a; "
    "role get r; user get ann --detail; role revoke-permission r a; role revoke-permission r b c; "
    "role revoke-permission r d --prefix; role revoke-permission r z --from-key; "
    "role revoke-permission r '' --prefix; role revoke-permission r none; role get r; role list; "
    "user revoke-role ann r; user revoke-role ann r; user passwd ann --interactive=false; user delete bob; "
    "user delete bob; role delete r; role delete r; role get r; auth status; auth enable; "
    f"user add root:{PASSWORD}; auth enable; auth status; user list; auth disable; auth status"
)


@pytest.fixture(scope="module")
def twins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """Two that begin alike: one for each command line."""
    program = require_etcd("3.5")  # the first with `auth status`
    cheap = {"--bcrypt-cost": "4"}
    directory = tmp_path_factory.mktemp("twins")
    with (
        EtcdCluster(directory / "ours", members=1, binary=program, options=cheap) as ours,
        EtcdCluster(directory / "theirs", members=1, binary=program, options=cheap) as theirs,
    ):
        yield ours.endpoints[0], theirs.endpoints[0]


@pytest.fixture(scope="module")
def guarded(twins: tuple[str, str]) -> Iterator[str]:
    """The endpoint of one with auth, and a root who has PASSWORD."""
    with Client(twins[1], user="root", password=PASSWORD) as root:
        for name in root.auth.users():
            root.auth.delete_user(name)
        root.auth.add_user("root", PASSWORD)
        root.auth.grant_role("root", "root")
        root.auth.enable()
        yield twins[1]


def run(endpoint: str, *arguments: str, stdin: str = "", **environment: str) -> tuple[int, str, str]:
    """One command of etcray, in this process."""
    settings = {"ETCRAY_ENDPOINTS": endpoint, "ETCRAY_USER": "", "ETCRAY_PASSWORD": "", **environment}
    done = CliRunner().invoke(app, [*arguments], env=settings, input=stdin)
    if done.exception is not None and (code := exit_code_of(done.exception)) is not None:  # type: ignore[arg-type]
        return code, done.stdout, f"Error: {done.exception}\n"
    return done.exit_code, done.stdout, done.stderr


def test_everything_is_printed_as_etcdctl_prints_it(twins: tuple[str, str]) -> None:
    for command in CONVERSATION.split("; "):
        words = [word.strip("'") for word in command.split()]
        process = start(twins[1], *words, program=str(require_etcdctl("3.5")), settings=ROOT)
        theirs, complaint = process.communicate("another\n", timeout=20)
        code, ours, error = run(twins[0], *words, stdin="another\n", **ROOT)
        assert (ours, code == 0) == (theirs, process.returncode == 0), (command, error, complaint)
        reason = complaint.rstrip().rpartition("\n")[2]
        if process.returncode and reason.startswith("Error: etcdserver: "):
            assert error.startswith(f"{reason} ("), command


def test_user_commands_print_json(guarded: str) -> None:
    def answer(*words: str) -> object:
        return json.loads(run(guarded, *words, "--json", **ROOT)[1])

    assert answer("role", "add", "jobs") == {"role": "jobs", "created": True}
    assert answer("role", "grant-permission", "jobs", "read", "/jobs/", "--prefix")
    assert answer("user", "add", "eve", "--no-password") == {"user": "eve", "created": True}
    assert answer("user", "grant-role", "eve", "jobs") == {"user": "eve", "role": "jobs", "granted": True}
    permissions = [{"right": "read", "key": "/jobs/", "range_end": "/jobs0"}]
    assert answer("role", "get", "jobs") == {"role": "jobs", "permissions": permissions}
    shown = {"user": "eve", "roles": ["jobs"], "permissions": {"jobs": permissions}}
    assert answer("user", "get", "eve", "--detail") == shown
    assert answer("user", "list") == {"users": ["eve", "root"]}
    assert answer("auth", "status") == {"enabled": True, "auth_revision": ANY}


def test_commands_accept_an_externally_issued_token(guarded: str) -> None:
    with Client(guarded, user="root", password=PASSWORD) as root:
        token = root.auth.token()
    assert run(guarded, "put", "a", "1", f"--auth-jwt-token={token}")[:2] == (0, "OK\n")
    assert run(guarded, "get", "a", ETCDCTL_AUTH_JWT_TOKEN=token)[1] == "a\n1\n"
    code, _, error = run(guarded, "get", "a", f"--auth-jwt-token={token}", "--user=root:x")
    assert (code, "--auth-jwt-token and --user are mutually exclusive" in error) == (2, True)


@pytest.mark.parametrize(
    "said",
    [
        (["--user", f"root:{PASSWORD}"], {}),
        (["--user", "root", "--password", PASSWORD], {}),
        (["--user", "root"], {"ETCDCTL_PASSWORD": PASSWORD}),
        ([], {"ETCDCTL_USER": f"root:{PASSWORD}"}),
        ([], {"ETCRAY_USER": "root", "ETCRAY_PASSWORD": PASSWORD}),
    ],
)
def test_commands_send_their_credentials(guarded: str, said: tuple[list[str], dict[str, str]]) -> None:
    options, environment = said
    assert run(guarded, "put", "a", "1", *options, **environment)[:2] == (0, "OK\n")
    code, _, error = run(guarded, "get", "a")
    assert (code, "user name is empty" in error) == (1, True)


def test_a_password_is_asked_for_without_echo(guarded: str) -> None:
    shown = on_terminal(guarded, ["user", "add", "fay", "--user", "root"], ["one", "one", PASSWORD])
    assert shown == [
        "Password of fay: ",
        "Type password of fay again for confirmation: ",
        "Password of root: ",
        "User fay created",
    ]
    shown = on_terminal(guarded, ["user", "passwd", "fay", "--user", "root"], ["one", "two"])
    assert shown[-1] == "Error: the passwords do not match"


def on_terminal(endpoint: str, arguments: list[str], typed: list[str]) -> list[str]:
    """What a person sees who answers each question."""
    ours, theirs = pty.openpty()
    program = ["setsid", "--ctty", sys.executable, "-m", "etcray.cli", *arguments]
    environment = {**os.environ, "ETCRAY_ENDPOINTS": endpoint, "PYTHONPATH": os.pathsep.join(sys.path)}
    process = subprocess.Popen(program, stdin=theirs, stdout=theirs, stderr=theirs, env=environment)
    os.close(theirs)
    seen = b""
    answers = iter(typed)
    try:
        while piece := os.read(ours, 1024):
            seen += piece
            if seen.endswith(b": "):
                os.write(ours, next(answers, "").encode() + b"\n")
    except OSError:
        assert process.wait(20) is not None  # the terminal is closed
    finally:
        os.close(ours)
    return seen.decode().rstrip().split("\r\n")


def test_without_a_terminal_the_password_prompt_becomes_an_error(guarded: str) -> None:
    process = subprocess.run(
        [sys.executable, "-m", "etcray.cli", "get", "a", "--user", "root", "--endpoints", guarded],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        start_new_session=True,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (process.returncode, process.stdout) == (2, "")
    assert process.stderr == "Error: cannot prompt for a password without a terminal: set ETCRAY_PASSWORD\n"


def test_a_list_of_processes_shows_no_password(guarded: str) -> None:
    process = start(guarded, "watch", "a", f"--user=root:{PASSWORD}")
    other = start(guarded, "watch", "a", "--user", "root", "--password", PASSWORD)
    for each in (process, other):
        with Client(guarded, user="root", password=PASSWORD) as client:
            wait_for(
                lambda each=each: client.put("a", "seen") and select([each.stdout], [], [], 0.1)[0],
                "an event",
            )
        assert lines(each, 3) == ["PUT", "a", "seen"]
        shown = Path(f"/proc/{each.pid}/cmdline").read_text()
        assert PASSWORD not in shown
        assert "root" in shown
        each.terminate()
        each.communicate(timeout=20)


def test_the_load_generator_takes_a_user(guarded: str) -> None:
    load = ["bench", "put", "--seconds=0.3", "--warmup=0", "--clients=4", "--keys=10", "--json"]
    process = start(guarded, *load, "--processes=2", "--user=root", settings={"ETCRAY_PASSWORD": PASSWORD})
    out, error = process.communicate(timeout=60)
    assert process.returncode == 0, error
    assert json.loads(out)["operations"]
    assert PASSWORD not in out
    process = start(guarded, *load, "--user=root:guessed")
    assert "invalid user ID or password" in process.communicate(timeout=60)[1]
