"""The errors of a load."""

from __future__ import annotations

from etcray.errors import ClusterError


class LoadError(ClusterError):
    """The load could not be run to its end."""


class ConnectError(LoadError):
    """Nothing listens at an endpoint, or it is not a gRPC server."""


class CheckFailedError(LoadError):
    """The store's contents or responses contradict what it acknowledged. The measurement is invalid."""


class RequestFailedError(LoadError):
    """A request failed or got no response. It may or may not have been applied."""
