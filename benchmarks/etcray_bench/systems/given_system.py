"""An external cluster, on any machines. Experiments can only send load to it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from signal import Signals

from etcray_bench.load import Load
from etcray_bench.load.own_keys import with_own_keys
from etcray_bench.systems.machines import Reading
from etcray_bench.systems.spec import SystemSpec
from etcray_bench.systems.system import Process, System, SystemFailedError, answers


class GivenSystem(System):
    """Raises SystemFailedError if it does not serve."""

    def __init__(self, spec: SystemSpec, endpoints: Sequence[str]) -> None:
        super().__init__(spec)
        self.endpoints = tuple(endpoints)
        if not self.is_whole():
            raise SystemFailedError(f"no {self.name} with a leader answers at {', '.join(endpoints)}")

    def refresh_roles(self) -> None:
        """Does nothing: its processes are unknown."""

    def isolated(self, load: Load) -> AbstractContextManager[Load]:
        return with_own_keys(load)

    def clear(self) -> None:
        raise SystemFailedError(f"the {self.name} at {self.endpoints[0]} was not started here")

    def reset(self, prefix: str | None) -> None:
        """Does nothing: a compaction would harm the other clients of the cluster."""

    def readings(self, load: Load) -> list[Reading]:
        """There are no readings, because the system's processes cannot be distinguished from other
        programs."""
        return []

    def find(self, role: str) -> Process:
        raise SystemFailedError(f"the {self.name} at {self.endpoints[0]} was not started here")

    def signal(self, process: Process, which: Signals) -> None:
        raise SystemFailedError(f"the {self.name} at {self.endpoints[0]} was not started here")

    def is_whole(self) -> bool:
        return all(answers(endpoint) for endpoint in self.endpoints)

    def stop(self) -> None:
        """Does nothing: the cluster keeps running."""
