"""In a joined Ray: a gateway on each machine that there is now, also on those that come later."""

from __future__ import annotations

from etcray.protocol.spec import NodePin
from etcray.supervisor.gateway_plan import gateways_on
from etcray.supervisor.keeper import Keeper
from etcray.supervisor.machines import Machines
from etcray.supervisor.placement import pins_of, suited
from etcray.supervisor.spec_store import SpecStore
from etcray.supervisor.watched import WatchedGateway


class GatewayKeeper:
    """Used by the supervisor's thread alone."""

    def __init__(self, keeper: Keeper, spec_store: SpecStore, machines: Machines) -> None:
        self._keeper = keeper
        self._spec_store = spec_store
        self._machines = machines
        self._served: tuple[NodePin, ...] = ()

    def turn(self) -> None:
        """Let go of the gateways whose machines are gone, and have one made for each new machine."""
        plan = self._spec_store.spec.gateway_plan
        seen = pins_of(suited(self._machines.living, self._spec_store.spec.placement.gateways_on))
        if plan is None or not seen or seen == self._served:
            return
        self._served = seen
        before = self._spec_store.spec.gateways
        now = gateways_on(plan, seen, before)
        self._spec_store.serve_by(now)
        for gateway in before:
            if gateway not in now:
                self._keeper.dismiss(gateway.name, seconds=0.0)
        for gateway in now:
            if gateway not in before:
                has_history = self._spec_store.spec.history is not None
                watched = WatchedGateway(self._spec_store.spec.name, gateway, has_history=has_history)
                watched.is_first = False
                self._keeper.adopt(watched)
        if now != before:
            self._keeper.introduce_soon()
