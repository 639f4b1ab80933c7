"""A `World` whose store has a quota, and can be restored from a backup while its processes live on."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from random import Random
from unittest import mock

from etcray.client import Client
from etcray.client.core import leases
from etcray.client.core.steps import Keep, Wait
from etcray.client.results import LeaseResult
from etcray.testing.gateway import LocalGateway
from etcray_storage.lineage import first_revision
from etcray_storage.proto.rpc_pb2 import PutRequest
from etcray_storage.protocol import commands
from etcray_storage.protocol.commands import INTERNAL_SESSION, Batch, CommandKind, PrefixQuotas
from etcray_storage.protocol.types import ClusterId
from tests.client.objects.interleaving import World
from tests.gateway.local_member import MEMBER_ID, LocalMember


class RestoringWorld(World):
    """A backup is the log so far. A restore applies it to a new member, in a cluster with another ID."""

    began_ms = 1_700_000_000_000
    """As the clocks of the processes."""

    def __init__(self, stack: ExitStack, seed: int, faults: float, quota: int) -> None:
        self._stack, self._numbers, self.quota = stack, count(100), quota
        super().__init__(self._serve([], 0), seed, faults)

    def _serve(self, log: list[bytes], revision: int) -> Client:
        self._member = member = LocalMember(began_ms=self.began_ms)
        for batch in log:
            self._append(batch)
        while member.machine.revision <= revision:
            self._command(CommandKind.PUT, PutRequest(key=b"/bump/.etcray/1-1").SerializeToString())
        self.set_quota(self.quota)
        self._cluster_id = ClusterId(next(self._numbers))
        with mock.patch("etcray.testing.gateway.random") as seeded:  # or it repeats its session and lease IDs
            seeded.Random.return_value = Random(self._cluster_id)
            gateway = self._stack.enter_context(LocalGateway(self._cluster_id, lambda: {MEMBER_ID: member}))
        return self._stack.enter_context(Client(gateway.address))

    def _append(self, batch: bytes) -> None:
        self._member.proposals.append(batch)
        self._member.apply(batch)

    def _command(self, kind: CommandKind, command: bytes) -> None:
        batch = Batch(INTERNAL_SESSION, next(self._numbers), 0, bytes([kind]), [command])
        self._append(commands.encode_batch(batch))

    def set_quota(self, quota: int) -> None:
        self.quota = quota
        self._command(CommandKind.PREFIX_QUOTAS, commands.encode_prefix_quotas(PrefixQuotas((), quota)))

    def back_up(self) -> None:
        self._backup = [*self._member.proposals], [*self.events], self.state

    def restore(self) -> None:
        """Leases that nobody renews any more expire a little later."""
        log, self.events, self.state = self._backup
        self.client = self._serve(log, self._member.machine.revision)
        revision = self._member.machine.revision
        self.client.compact(revision)
        self._late.clear()
        for process in self.processes:
            process.events_read, process.relevant = len(self.events), []
            if isinstance(process.step, Wait):
                process.wake_at = self.now
        # The member's revision has moved on by less than a real restore's.
        renewed = LeaseResult(0, 1, self._cluster_id, first_revision(revision, 0))
        for lease in self._leases:
            if not leases.continues(lease.granted, replace(renewed, id=lease.id)):
                lease.lost.set()
                lease.is_abandoned = True
        for ended in sorted({pair.lease for pair in self.state.values() if pair.lease > 0}):
            if ended not in [lease.id for lease in self._leases]:
                self._leases.append(lease := leases.OwnedLease(ended, 1, 0.0))
                lease.is_abandoned = True

    def _perform(self, process):
        result = super()._perform(process)
        if isinstance(process.step, Keep):
            result.granted = process.step.granted
        return result
