"""Members and gateways whose streams can be cut while they run, members with slow clocks and short logs.

The classes below take the place of `MemberActor` and `GatewayActor` through the factories that a launch
takes, so the product knows nothing of them. What they suffer is said by files, see `fault_files`. A
gateway's way to a member and the members' ways to each other are cut apart from each other
(`faulty_streams`), so that a leader may be cut off from its peers while some gateway still reaches it, and it
alone.

Importing this module makes logs short, so that a member that was away for seconds needs a snapshot. That
changes a limit of the whole process, so only a cluster's own processes may import it.
"""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path
from typing import Any

from etcray.gateway.actor import GatewayActor
from etcray.member import opened, storage
from etcray.member.actor import MemberActor
from etcray.protocol.spec import decode_spec
from etcray_storage.support.compiled import is_compiled
from tests.consistency.fault_files import (
    ENTRIES_KEPT,
    FAULTS_VARIABLE,
    LOOK_SECONDS,
    MISTAKE_VARIABLE,
    clock_file,
)
from tests.consistency.faulty_streams import make_gateway_streams_faulty, make_member_streams_faulty

storage.LOG_CATCH_UP_ENTRIES = ENTRIES_KEPT  # type: ignore[misc]


class FaultyMember(MemberActor):
    """A real member behind streams that can be cut, by a clock that can be slow or fast."""

    def __init__(self, spec: bytes, member_name: str) -> None:
        super().__init__(spec, member_name)
        members = decode_spec(spec).members
        self._id = next(member.id for member in members if member.name == member_name)
        self._faults = Path(os.environ[FAULTS_VARIABLE])
        vars(opened)["time"] = FaultyClock(clock_file(self._faults, self._id))
        make_member_streams_faulty(self._faults, self._id)
        _plant(os.environ.get(MISTAKE_VARIABLE, ""))


def _plant(mistake: str) -> None:
    if mistake:
        assert not is_compiled(), "a mistake cannot be planted in compiled modules"
        from tests.simulation.mutants import MUTANTS
        from tests.simulation.substitution import Replacements

        MUTANTS[mistake].plant(Replacements())


class FaultyClock:
    """Stands for the module `time` where a member is put together."""

    time_ns = staticmethod(time.time_ns)

    def __init__(self, file: Path) -> None:
        self._file = file
        self._real = self._shown = self._looked = time.monotonic()
        self._rate = 1.0
        self._mutex = threading.Lock()

    def monotonic(self) -> float:
        """Never goes back, whatever its rate was."""
        with self._mutex:
            now = time.monotonic()
            self._shown += (now - self._real) * self._rate
            self._real = now
            if now >= self._looked + LOOK_SECONDS:
                self._looked = now
                try:
                    self._rate = float(self._file.read_text() or 1.0)
                except FileNotFoundError:
                    self._rate = 1.0
            return self._shown


class FaultyGateway(GatewayActor):
    """A real gateway whose streams to members can be cut."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        make_gateway_streams_faulty(Path(os.environ[FAULTS_VARIABLE]), self._spec.index)


def faulty_member_class() -> type[Any]:
    """For `Cluster.launch_with`."""
    return FaultyMember


def faulty_gateway_class() -> type[Any]:
    """For `Cluster.launch_with`."""
    return FaultyGateway
