"""Errors of starting, finding, operating and stopping a cluster.

Each class calls for a different remedy, which the message gives. Errors of the key-value API and of a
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
    """The base class, which is never raised itself. A failed launch leaves nothing running."""


class OptionsError(ClusterError):
    """An option is invalid, or contradicts the cluster that is stored in the data directory."""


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


class NotBackedUpError(ClusterError):
    """The cluster was not stopped, because an autoscaler might then remove data that no backup has."""


class MembershipError(ClusterError):
    """The membership cannot be changed as asked, or not in the time given."""


class CommandFailedError(ClusterError):
    """An operation failed, such as a backup, an export, a migration or a command run for a watch event."""


_OPTION: Final = re.compile(r"(`[^`]*`)|--([a-z]+(?:-[a-z]+)*)")
"""Matches a flag, or a command in backticks, which is left unchanged."""
_PARAMETERS: Final = {
    "history-retention-age": "history_retention_seconds",
    "no-history": "history=False",
    "at-revision": "revision",
}
"""The parameters whose names differ from their flags."""


@contextmanager
def naming_parameters() -> Iterator[None]:
    """Rewrites flags in errors raised in the block: --heartbeat-interval becomes `heartbeat_interval`."""
    try:
        yield
    except (ClusterError, OperatingError) as error:
        error.args = tuple(_OPTION.sub(_as_parameter, text) for text in error.args)
        raise


def _as_parameter(found: re.Match[str]) -> str:
    command, option = found.groups()
    return command or _PARAMETERS.get(option, option.replace("-", "_"))
