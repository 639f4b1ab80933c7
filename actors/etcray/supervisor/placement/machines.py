"""A cached list of Ray's live and draining nodes."""

from __future__ import annotations

import sys
import threading
import time
from typing import Any, Final

from etcray.runtime import ray_private
from etcray.supervisor.runtime import Runtime

POLL_SECONDS: Final = 1.0


class Machines:
    """Calls to the GCS block while it is unreachable, so the polling has a thread of its own."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self.listed: tuple[dict[str, Any], ...] = ()
        """Ray's descriptions of the live nodes, replaced as a whole. Empty before the first poll."""
        self.living: tuple[dict[str, Any], ...] = ()
        """Those that are present, as of the last `leave_out`."""
        self.awaited: tuple[dict[str, Any], ...] = ()
        """Those that are silent, but not lost."""
        self._sorted: tuple[object, ...] = (self.listed,)
        self.ending: frozenset[str] = frozenset()
        """The IDs of draining nodes."""
        self.warning = ""
        """Why drains cannot be detected; empty if they can."""
        self._drain_problem = ""
        self._unanswered_since: float | None = None
        """This uses `time.monotonic`, because the control loop's clock stops while the loop waits for the
        head."""

    def start(self) -> None:
        """Poll for as long as this process lives."""
        threading.Thread(target=self._run, name="machines", daemon=True).start()

    def leave_out(self, absent: frozenset[str], given_up: frozenset[str]) -> None:
        """Apply the findings of `presence`. `living` stays the same object while nothing changes."""
        listed = self.listed
        if listed is not self._sorted[0] or (absent, given_up) != self._sorted[1:]:
            self._sorted, awaited = (listed, absent, given_up), absent - given_up
            self.awaited = tuple(node for node in listed if node["NodeID"] in awaited)
            self.living = tuple(node for node in listed if node["NodeID"] not in absent)

    @property
    def staying(self) -> tuple[dict[str, Any], ...]:
        """The live nodes that are not draining."""
        return tuple(node for node in self.living if node["NodeID"] not in self.ending)

    @property
    def head_silent_seconds(self) -> float:
        """For how long no poll has succeeded after one began."""
        since = self._unanswered_since
        return 0.0 if since is None else time.monotonic() - since

    def poll(self) -> None:
        if self._unanswered_since is None:
            self._unanswered_since = time.monotonic()
        try:
            ending, self.warning = self._runtime.draining_nodes(), ""
        except ray_private.MissingNameError as error:
            ending, self.warning = frozenset(), str(error)
        except Exception as error:  # for example, the head is down; the nodes are still listed
            ending = self.ending
            if self._drain_problem != (problem := f"{type(error).__name__}: {error}"):
                self._drain_problem = problem
                sys.stderr.write(f"cannot list Ray's draining nodes: {problem}\n")
        living = tuple(self._runtime.live_nodes())
        self._unanswered_since = None
        # Ray forgets a drain when the node ends: until `living` drops the node, it stays in `ending`.
        self.ending = ending | (self.ending & {node["NodeID"] for node in self.living})
        self.listed = living or self.listed

    def _run(self) -> None:
        told = ""
        while True:
            try:
                self.poll()
            except Exception as error:
                if told != (told := str(error)):
                    sys.stderr.write(f"cannot list Ray's nodes: {told}\n")
            time.sleep(POLL_SECONDS)
