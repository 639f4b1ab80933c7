"""Errors of starting, finding and stopping a cluster.

The classes differ in what the user can do, and each message says what. Errors of the key-value API and of a
member's storage are in `etcray_storage.errors`.

Messages name options as flags; `naming_parameters` rewrites them for callers in Python.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from etcray_storage.errors import OperatingError


class ClusterError(Exception):
    """Nothing was started, or what was started is stopped again. Never raise the base itself."""


class OptionsError(ClusterError):
    """An option makes no sense, or contradicts the cluster that is stored in the data directory."""


class PortInUseError(ClusterError):
    """Another process listens on a port that a gateway should listen on."""


class ClusterRunningError(ClusterError):
    """A cluster of this name, or on this data directory, is running already."""


class ClusterNotFoundError(ClusterError):
    """No running cluster of this name was found."""


class RayError(ClusterError):
    """Ray could not be started or joined, or this process is connected to another Ray."""


class NodeError(ClusterError):
    """A Ray node cannot run etcray. The message names the node and the cause."""


class NotReadyError(ClusterError):
    """The cluster did not become ready in the time given, or a member cannot be opened."""


class MembershipError(ClusterError):
    """The membership cannot be changed as asked, or not in the time given."""


class CommandFailedError(ClusterError):
    """A command that was to be run for an event could not do its work."""


_OPTION: Final = re.compile(r"(`[^`]*`)|--([a-z]+(?:-[a-z]+)*)")
"""What is in backticks is a command, and stays."""
_PARAMETERS: Final = {
    "history-retention-age": "history_retention_seconds",
    "no-history": "history=False",
    "at-revision": "revision",
}
"""Those that have another name than their option."""


@contextmanager
def naming_parameters() -> Iterator[None]:
    """Errors that leave the block say `heartbeat_interval` where they had --heartbeat-interval."""
    try:
        yield
    except (ClusterError, OperatingError) as error:
        error.args = tuple(_OPTION.sub(_as_parameter, text) for text in error.args)
        raise


def _as_parameter(found: re.Match[str]) -> str:
    command, option = found.groups()
    return command or _PARAMETERS.get(option, option.replace("-", "_"))
