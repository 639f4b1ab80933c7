"""An isolated machine on which shell and Python examples run unchanged.

It is a set of Linux namespaces. Its network has only loopback and `ADDRESS`, with no route out. Its /var is a
temporary folder, which holds the home directory and $TMPDIR; all other files are the real ones, so examples
use relative paths or paths under /var. Closing it kills every process in it.
"""

import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from etcray.runtime.ray_settings import prepare_offline_home
from etcray.support.event_log import FAILURE_LOG

ADDRESS = "10.0.0.1"
HOME = "/var/home"
SECONDS_MAX = 240

_INIT = "import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN); print(flush=True); signal.pause()"
_NAMESPACES = ("--net", "--uts", "--mount", "--pid")
_NOT_INHERITED = re.compile(
    r"(ETC(D|RAY)\w*|RAY_\w+|XDG_\w+|PYTEST_\w+|PG\w+|KUBECONFIG|\w*DISPLAY|BROWSER)$"
)
_NETWORK_SETTINGS = re.compile(r"(\w+_proxy|pip_\w+)$", re.IGNORECASE)

_SET_UP = """
mount --bind "$0" /var
mount --bind /var/hosts /etc/hosts
hostname "$1"
ip link set lo up
ip address add "$2/32" dev lo
"""

# Variables and the working directory last from one script to the next, as in one terminal. SIGINT has a trap
# so that the script's exit code is that of the interrupted command. `set -e` overlooks `! a` and `a && b`.
_SCRIPT = """\
. /var/scripts/state
trap : INT
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
set -aeo pipefail
{script}
[ $? = 0 ] || exit 1
{{ export -p; printf 'cd %q\\n' "$PWD"; }} >/var/scripts/{name}.state
"""


class Machine:
    """Skips the test if this system does not allow namespaces.

    A second one on the same directory is the same machine after a power loss."""

    def __init__(self, directory, address=ADDRESS, hostname="machine"):
        self.address, self._hostname = address, hostname
        self.var = Path(directory) / "var"
        self.home = self.var / "home"
        """The working directory of commands, as the test sees it."""
        for name in ("home", "tmp", "lib", "backups", "log", "scripts"):
            (self.var / name).mkdir(parents=True, exist_ok=True)
        (self.var / "tmp").chmod(0o1777)
        prepare_offline_home(self.home)
        (self.var / "hosts").write_text(f"127.0.0.1 localhost\n::1 localhost\n{address} {hostname}\n")
        (self.var / "scripts/state").write_text(f"cd {HOME}\n")
        self._terminals = []
        self._cleanup = ExitStack()
        try:
            self._enter = self._create()
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            pytest.skip(f"cannot create namespaces: {getattr(error, 'stderr', '') or error}")

    def _create(self):
        is_root = os.geteuid() == 0
        command = ["unshare", *_NAMESPACES, "--mount-proc", "--kill-child"]
        command += [*([] if is_root else ["--map-root-user"]), sys.executable, "-c", _INIT]
        holder = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self._cleanup.enter_context(holder)
        self._cleanup.callback(holder.kill)
        if not holder.stdout.readline():
            raise OSError(holder.stderr.read().strip())
        self._init = Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text().strip()
        user = [] if is_root else ["--user", "--preserve-credentials"]
        enter = ["nsenter", f"--target={self._init}", *user, *_NAMESPACES, "--"]
        set_up = ["sh", "-ec", _SET_UP, self.var, self._hostname, self.address]
        subprocess.run([*enter, *set_up], check=True, capture_output=True, text=True)
        return enter

    def connect(self, other):
        """Join two machines by a link of their own. This needs root."""
        near, far = f"to-{other._hostname}", f"to-{self._hostname}"
        pair = f"link add {near} netns {self._init} type veth peer name {far} netns {other._init}"
        subprocess.run(["nsenter", f"--target={self._init}", "--net", "ip", *pair.split()], check=True)
        for one, link, peer in ((self, near, other), (other, far, self)):
            one.run(f"ip link set {link} up\nip route add {peer.address} dev {link} src {one.address}")

    def cut_power(self):
        """Unlike after `close`, connected machines get no TCP reset."""
        self.run("for link in $(ip -brief link | grep -o '^to-[^@]*'); do ip link delete $link; done")
        self.close()

    def run(self, script, *, answers=(), seconds=SECONDS_MAX):
        """Run a bash script in which every command must succeed. Returns its standard output and error.

        `answers` are typed at its password prompts, in order."""
        terminal = self._open(script, answers)
        printed = terminal.wait(seconds)
        with suppress(FileNotFoundError):  # the script ended with `exit` or `exec`
            shutil.copy(terminal.log.with_suffix(".state"), self.var / "scripts/state")
        return printed

    def start(self, script, *, until, seconds=SECONDS_MAX):
        """Run a script in another terminal, and return that once its output matches the pattern `until`."""
        terminal = self._open(script, ())
        terminal.wait_for(until, seconds)
        return terminal

    def python(self, source):
        """Run a Python program. Returns its standard output and error."""
        (self.home / "example.py").write_text(source)
        return self.run(f"python {HOME}/example.py")

    def retry(self, script):
        """Run a script until it succeeds, to wait for a condition."""
        deadline = time.monotonic() + SECONDS_MAX / 2
        while True:
            try:
                return self.run(script)
            except AssertionError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.5)

    def add_hosts(self, *names, address=ADDRESS):
        """Make host names resolve to this machine."""
        with (self.var / "hosts").open("a") as hosts:
            print(address, *names, file=hosts)

    def _open(self, script, answers):
        name = str(len(self._terminals))
        (self.var / f"scripts/{name}.sh").write_text(_SCRIPT.format(script=script, name=name))
        shell = [*(["setsid", "--ctty", "--wait"] if answers else []), "bash", f"/var/scripts/{name}.sh"]
        # nsenter ignores Ctrl-C, so that it reports the script's exit code.
        command = ["env", "--ignore-signal=INT", *self._enter, "env", "--default-signal=INT", *shell]
        self._terminals.append(Terminal(command, script, self.var / f"scripts/{name}.log", answers))
        return self._terminals[-1]

    def close(self):
        self._cleanup.close()
        for terminal in self._terminals:
            terminal.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class Terminal:
    """A running script. Its output goes to a file, because a detached cluster would keep a pipe open."""

    def __init__(self, command, script, log, answers):
        self.log, self._script, self._answers = log, script, list(answers)
        self._keyboard, self._tty = pty.openpty() if answers else (None, subprocess.DEVNULL)
        self._prompt = b""
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                command,
                stdin=self._tty,
                stdout=output,
                stderr=output,
                env=_environment(),
                start_new_session=True,
            )

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    def wait(self, seconds=SECONDS_MAX):
        """Wait until the script has succeeded. Returns its output."""
        self._poll(lambda: False, seconds)
        assert self._process.returncode == 0, self._describe(f"exit code {self._process.returncode}")
        assert not self._answers, self._describe(f"{len(self._answers)} answers were not asked for")
        return self.output

    def wait_for(self, pattern, seconds=SECONDS_MAX):
        self._poll(lambda: re.search(pattern, self.output), seconds)
        assert re.search(pattern, self.output), self._describe(f"ended without printing {pattern!r}")

    def interrupt(self):
        """Press Ctrl-C and `wait`."""
        os.killpg(self._process.pid, signal.SIGINT)
        return self.wait()

    def kill(self):
        os.killpg(self._process.pid, signal.SIGKILL)

    def _poll(self, is_done, seconds):
        deadline = time.monotonic() + seconds
        while self._process.poll() is None and not is_done():
            assert time.monotonic() < deadline, self._describe(f"still running after {seconds} s")
            if select.select([] if self._keyboard is None else [self._keyboard], [], [], 0.05)[0]:
                self._answer()

    def _answer(self):
        self._prompt += os.read(self._keyboard, 4096)
        if self._prompt.endswith(b": "):
            assert self._answers, self._describe(f"no answer is left for {self._prompt!r}")
            os.write(self._keyboard, f"{self._answers.pop(0)}\n".encode())
            self._prompt = b""

    def _describe(self, problem):
        return f"{problem}\n--- script\n{self._script}\n--- output\n{self.output[-6000:]}"

    def close(self):
        self._process.kill()
        self._process.wait()
        if self._keyboard is not None:
            os.close(self._keyboard)
            os.close(self._tty)
            self._keyboard = None


def _environment():
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not _NOT_INHERITED.match(name) and not _NETWORK_SETTINGS.match(name)
    }
    return inherited | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        FAILURE_LOG: os.environ[FAILURE_LOG],
        "HOME": HOME,
        "TMPDIR": "/var/tmp",
        "PIP_NO_INDEX": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
        "PYTHONUNBUFFERED": "1",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_USAGE_STATS_REPORT_URL": "none",
        "RAY_worker_niceness": "0",  # at Ray's default, the test on the other core starves the members
    }
