"""One member is half alive, and nothing else goes wrong. The invariant:

Every gateway answers each put, linearizable read and renewal within three election timeouts. No lease of 5 s
is lost that its client renews. A member that has stalled says why and serves no watch, and no other does.
"""

from __future__ import annotations

from functools import partial
from math import inf

from etcray.member.work import Activity
from etcray.protocol import member as api
from etcray_storage.proto import rpc_pb2 as rpc
from etcray_storage.protocol.commands import CommandKind, ReadKind
from tests.consistency.history import Range
from tests.simulation.clients import Client
from tests.simulation.hosts import open_member

WHO = ("leader", "follower", "relay", "learner")
WHAT = (
    *("hung_writes", "hung_reads", "slow_disk", "stuck_thread", "stopped", "tenth_of_a_core"),
    *("cannot_send", "cannot_receive", "cut_from_one", "cut_from_gateways", "all_disks_slow"),
    *("all_short_of_cpu", "quota_too_small"),
)
THREADS = ("call", "call", "applier", "raft-timer", "log-writer", "leases", "flusher", "link", "relay")
TTL_SECONDS = 5


class Probe(Client):
    """Repeats one kind of request."""

    longest_seconds = 0.0

    def _ask(self, submit):
        began = self._world.now
        result = super()._ask(submit)
        self.longest_seconds = max(self.longest_seconds, self._world.now - began)
        return result

    def write(self):
        self._put(self._world.pick(self._keys), 0)
        self._world.sleep(0.2)

    def read(self):
        self._read(Range(b"old"))
        self._world.sleep(0.2)

    def renew(self):
        if not self._leases:
            data = rpc.LeaseGrantRequest(ID=self.number, TTL=TTL_SECONDS).SerializeToString()
            self._ask(lambda gateway, ticket: gateway.command(CommandKind.LEASE_GRANT, data, ticket))
            self._leases.append(self.number)
            self._put(b"old", 0)
        self._renew(self.number)
        assert self._leases, "a lease was lost although its client renewed it"
        self._world.sleep(TTL_SECONDS / 3)

    def repeat(self, request):
        while not self.is_stopping:
            request(self)


class Sickness:
    def __init__(self, simulation, who, what):
        self._simulation, self._world = simulation, simulation.world
        self._who, self._what = who, what
        self._probes = []

    def run(self):
        simulation, world, profile = self._simulation, self._world, self._simulation.profile
        simulation._wait_for(simulation.leaders, "a leader")
        if self._who == "learner":
            simulation.controller.add_learner()
            simulation._wait_for(lambda: self._chosen() and self._chosen().is_open, "a learner")
        for number, request in enumerate([Probe.write, Probe.read, Probe.renew], 100):
            probe = Probe(number, world, simulation.record, simulation._gateway_of(number), profile.keys)
            simulation.users.spawn(partial(probe.repeat, request), "probe")
            self._probes.append(probe)
        world.run(until=world.now + 1.2 + world.rng.random() / 2)
        self._host, self._until = self._chosen(), world.now + profile.seconds
        self._others = [host for host in simulation.hosts.hosts.values() if host is not self._host]
        self._term = self._call(self._host, lambda member: member.status()).term
        simulation.faults.counts[f"sick: {self._what}"] += 1
        getattr(self, self._what)()
        world.run(until=self._until - 0.5)
        self._check_reports()
        world.run(until=self._until)
        simulation.clients += self._probes

    def check_pauses(self):
        """Call it once all requests are answered."""
        longest = [round(probe.longest_seconds, 3) for probe in self._probes]
        limit = 3 * self._simulation.profile.election_ms / 1000
        assert max(longest) <= limit, (
            f"{self._who}, {self._what}: a put, a read and a renewal took {longest} s"
        )

    def _chosen(self):
        simulation, hosts = self._simulation, self._simulation.hosts.hosts
        leader, membership = simulation.leaders()[-1], simulation.controller.membership
        if self._who == "learner":
            return next((hosts[member] for member in membership.learners), None)
        if self._who == "relay":
            return hosts[simulation._gateway_of(100)().router.relay()]
        followers = [host for host in hosts.values() if host is not leader]
        return leader if self._who == "leader" else self._world.pick(followers)

    def _call(self, host, call):
        """Returns the result, the error, or None if the member does not answer."""
        results = []

        def run():
            try:
                results.append(call(open_member(host.process)))
            except RuntimeError as error:
                results.append(error)

        host.process.spawn(run, "check")
        self._world.run(self._world.now + 0.1, lambda: bool(results))
        return results[0] if results else None

    def _check_reports(self):
        for host in self._others:
            status = self._call(host, lambda member: member.status())
            assert not status.stall, f"{host.name} is well, and reports {status.stall}"
            if self._who != "leader" or self._what.startswith(("all_", "quota_", "tenth_")):
                assert status.term == self._term, f"{self._who}, {self._what}: a needless election"
        disk = self._host.disk
        if disk.hung_since < self._world.now - 1.0:
            cause = Activity.LOG if self._what == "hung_writes" else Activity.TABLES
            assert self._call(self._host, lambda member: member.status()).stall == cause.value
            poll = api.encode(api.WatchPoll(1, False, 300, 0.0))
            assert "has stalled" in str(self._call(self._host, lambda member: member.watch(poll)))
            self._simulation.faults.counts["stalls named"] += 1
        disk.hung_since = inf

    # --- the faults -------------------------------------------------------------------------------

    def hung_writes(self):
        self._host.disk.writes_hang_until = self._until

    def hung_reads(self):
        """The member is also asked directly, because relays may answer all reads of the probes."""
        self._host.disk.reads_hang_until = self._until
        everything = rpc.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
        request = api.encode(api.ReadRequest(False, bytes([ReadKind.RANGE]), [everything]))
        while self._host.disk.hung_since == inf and self._world.now < self._until - 2:
            self._call(self._host, lambda member: member.read(request))
            self._world.run(until=self._world.now + 0.2)

    def slow_disk(self):
        self._host.disk.write_seconds *= 100

    def all_disks_slow(self):
        for host in (self._host, *self._others):
            host.disk.write_seconds = 0.2

    def stuck_thread(self, names=THREADS):
        """It stops at any call of a primitive, and keeps the locks that it holds there."""
        world, process = self._world, self._host.process
        name, calls = world.pick(names), iter(range(world.rng.randrange(30), -1, -1))
        self._what += f" {name}"

        def stick(task):
            if task.process is process and task.name.startswith(name) and not next(calls):
                world.on_primitive = None
                self._simulation.faults.counts["stuck threads"] += 1
                world.sleep(self._until - world.now)

        world.on_primitive = stick

    def stuck_relay(self):
        """This is not in WHAT, because it takes 20 s to be named."""
        self.stuck_thread(("relay",))
        self._world.run(until=self._until - 1)
        assert self._call(self._host, lambda member: member.status()).stall == Activity.RELAY.value

    def stopped(self):
        self._host.process.pause()

    def tenth_of_a_core(self):
        self._starve(self._host)

    def all_short_of_cpu(self):
        for host in (self._host, *self._others):
            self._starve(host)

    def quota_too_small(self):
        """Whichever member leads runs out of CPU."""

        def throttle():
            for host in self._simulation.leaders():
                host.process.pause()
                self._world.after(0.09, host.process.resume)

        for period in range(int(10 * (self._until - self._world.now)) - 1):
            self._world.after(period / 10, throttle)

    def _starve(self, host):
        for period in range(int(10 * (self._until - self._world.now)) - 1):
            self._world.after(period / 10, host.process.pause)
            self._world.after(period / 10 + 0.09, host.process.resume)

    def _block(self, others, sending=True, receiving=True):
        for other in others:
            pairs = [(self._host.name, other.name)] * sending + [(other.name, self._host.name)] * receiving
            self._simulation.network.blocked.update(pairs)

    def cannot_send(self):
        self._block(self._others + self._simulation.gateways * self._world.chance(0.5), receiving=False)

    def cannot_receive(self):
        self._block(self._others + self._simulation.gateways * self._world.chance(0.5), sending=False)

    def cut_from_one(self):
        self._block([self._world.pick(self._others)])

    def cut_from_gateways(self):
        self._block(self._simulation.gateways)
