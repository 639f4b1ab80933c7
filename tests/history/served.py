"""Members, a history and a gateway in the test's own process, for tests that act as a client."""

from contextlib import contextmanager
from typing import NamedTuple

import msgspec

from etcray.client import Client
from etcray.history.service import HistoryService
from etcray.protocol.spec import ClientAuth, HistorySpec
from etcray.transport.calls import AsyncCallLink
from etcray.transport.memory import MemoryAddress
from tests.gateway.serving import ServingGateway
from tests.history.local_history import ServiceChannel, serving_history
from tests.member.local_cluster import LocalCluster


class Served(NamedTuple):
    cluster: LocalCluster
    service: HistoryService
    gateway: ServingGateway
    kv: Client

    def connect(self):
        """Link the gateway to the members that run now."""
        self.cluster.leader()
        members = self.cluster.board.members
        links = {one: AsyncCallLink(one, MemoryAddress(members[one].answer)) for one in members}
        self.gateway.call(lambda: self.gateway.server.dispatcher.set_links(links))

    def redact(self, *prefixes):
        history = HistorySpec(directory="", redact=prefixes)
        spec = self.cluster.store_settings(msgspec.structs.replace(self.cluster.spec, history=history))
        self.service.control.read_settings(spec.settings_version)


@contextmanager
def serving(directory, nodes=1, spec=None, source=None):
    """`spec` is that of a cluster that was restored in the directory."""
    with (
        LocalCluster(directory, spec=spec)
        if spec
        else LocalCluster(directory / "members", nodes=nodes) as cluster,
        serving_history(cluster, directory / "history", source=source) as service,
        ServingGateway(client_auth=ClientAuth(bcrypt_cost=4)) as gateway,
        Client(gateway.address, timeout=30) as kv,
    ):
        served = Served(cluster, service, gateway, kv)
        served.connect()
        gateway.server.dispatcher.is_read_only = source is not None
        gateway.server.sql.is_kept = True
        gateway.server.sql.channel = ServiceChannel(service)
        yield served
