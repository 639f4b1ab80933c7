"""Tells whether the cluster of an `etcray up` reaches beyond this machine.

A machine that shuts down sends SIGTERM and SIGHUP to all its processes. That must cost the cluster no more
than a power cut does. So on a Ray of several machines, these signals end only the command, and so does an
error in it.
"""

from __future__ import annotations

from etcray.cluster import Cluster
from etcray.launching import ray_client
from etcray.protocol.status import ClusterStatus
from etcray.runtime import ray_connection, ray_runtime


class Spread:
    """It is learned while the cluster runs, because Ray may not answer during a shutdown."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._local_nodes: set[str] = set()
        """The IDs of a joined Ray's nodes on this machine."""
        self.is_wide = False
        """Ray or the cluster has been seen on another machine."""

    def look_at_ray(self) -> None:
        session = self._cluster._session
        if ray_client.is_used(session.address):
            self.is_wide = True
        elif not session.is_own:
            with ray_connection.calls(session):
                own, nodes = ray_runtime.own_address(), ray_runtime.living_nodes()
            self._local_nodes = {node["NodeID"] for node in nodes if node["NodeManagerAddress"] == own}
            if len(self._local_nodes) < len(nodes):
                self.is_wide = True

    def look_at(self, status: ClusterStatus) -> None:
        """A node that has joined since counts as another machine."""
        nodes = {actor.ray_node for actor in status.actors if actor.ray_node}
        if self._local_nodes and nodes - self._local_nodes:
            self.is_wide = True
