"""Ray's nodes, as the last look found them."""

from __future__ import annotations

import sys
import threading
import time
from typing import Any, Final

from etcray.runtime import ray_private, ray_runtime

LOOK_SECONDS: Final = 1.0
"""Between two looks at Ray's nodes."""


class Machines:
    """Ray's control service may be away, and whoever asks it then waits: looks have a thread of their own."""

    def __init__(self) -> None:
        self.living: tuple[dict[str, Any], ...] = ()
        """As Ray describes them; replaced as a whole. Empty before the first look."""
        self.ending: frozenset[str] = frozenset()
        """The ids of those that end soon."""
        self.warning = ""
        """Why drains are not seen; empty if they are."""
        self._drain_problem = ""

    def start(self) -> None:
        """Look again and again, for as long as this process lives."""
        threading.Thread(target=self._look, name="machines", daemon=True).start()

    @property
    def staying(self) -> tuple[dict[str, Any], ...]:
        """Where something new can live."""
        return tuple(node for node in self.living if node["NodeID"] not in self.ending)

    def poll(self) -> None:
        """One step of the thread."""
        try:
            ending, self.warning = ray_private.draining_nodes(), ""
        except ray_private.MissingNameError as error:
            ending, self.warning = frozenset(), str(error)
        except Exception as error:  # as when the head is away; the nodes are listed in any case
            ending = self.ending
            if self._drain_problem != (problem := f"{type(error).__name__}: {error}"):
                self._drain_problem = problem
                sys.stderr.write(f"cannot list Ray's draining nodes: {problem}\n")
        living = tuple(ray_runtime.living_nodes())
        # Ray forgets a drain when the node ends: until `living` drops the node, it stays in `ending`.
        self.ending = ending | (self.ending & {node["NodeID"] for node in self.living})
        self.living = living or self.living

    def _look(self) -> None:
        told = ""
        while True:
            try:
                self.poll()
            except Exception as error:
                if told != (told := str(error)):
                    sys.stderr.write(f"cannot list Ray's nodes: {told}\n")
            time.sleep(LOOK_SECONDS)
