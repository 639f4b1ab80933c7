"""Replaces the code of a running `etcray up` once its cluster runs a newly installed version.

The launcher cannot end, because its own Ray would end with it, and a service manager watches it. So it execs
the same command with `FLAG`, which keeps its process ID and its children. A failure after that would cost the
cluster, so the new version first checks the command in a process of its own.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from etcray.protocol.status import ClusterStatus
from etcray.support import release

FLAG: Final = "--replace-launcher"
"""Its value is the launcher's process ID. Every later version must accept it, also with `--dry-run`."""
CHECK_SECONDS: Final = 60.0


class Upgrade:
    def __init__(self, words: Sequence[str]) -> None:
        """`words` are the arguments of this `etcray up`. Create it before the environment is changed."""
        given = [word for word in words if not word.startswith(f"{FLAG}=")]
        self._command = [sys.executable, "-P", "-m", "etcray.cli", "up", *given, f"{FLAG}={os.getpid()}"]
        self._environment = dict(os.environ)
        self._checked: tuple[int, str] | None = None
        """The supervisor's process and the version at the last check, so each `restart` causes one."""

    def is_due(self, status: ClusterStatus, tell: Callable[[str], None]) -> bool:
        """Whether all actors run another, installed version, which can replace this process."""
        version = status.supervisor.version
        if version == release.VERSION or len(status.versions) > 1:
            return False
        if self._checked == (status.supervisor.process_id, version) or version != release.installed():
            return False
        self._checked = status.supervisor.process_id, version
        if problem := self._problem():
            tell(
                f"warning: this process stays on etcray {release.VERSION}, because {version} says: {problem}"
            )
            return False
        tell(f"the cluster runs etcray {version}; this process now loads that version too")
        return True

    def _problem(self) -> str:
        try:
            done = subprocess.run(
                [*self._command, "--dry-run"],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                errors="replace",
                timeout=CHECK_SECONDS,
            )
        except subprocess.TimeoutExpired:
            return f"nothing within {CHECK_SECONDS:.0f} s"
        except OSError as error:
            return str(error)
        if done.returncode == 0:
            return ""
        return done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"

    def replace_process(self) -> NoReturn:
        # Ray's libraries leave some sockets inheritable, and Ray has to see this driver's connections end.
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            with suppress(OSError):
                os.set_inheritable(descriptor, descriptor <= 2)
        os.execve(sys.executable, self._command, self._environment)
