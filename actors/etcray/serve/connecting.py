"""From the options of an adapter or a policy to a client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from etcray.client import Client

CLUSTER_OPTIONS: Final = ("cluster", "timeout", "user", "password")
ENDPOINT_OPTIONS: Final = ("endpoints", *CLUSTER_OPTIONS[1:], "token", "ca", "cert", "key", "server_cert")


def connector(options: Mapping[str, Any], others: tuple[str, ...]) -> Callable[[], Client]:
    """Checks the options' names at once, and connects later. `others` are the caller's own options."""
    known = ENDPOINT_OPTIONS if "endpoints" in options else CLUSTER_OPTIONS
    check_names(options, (*known, *others))
    return partial(Client if "endpoints" in options else _in_ray, **chosen(options, known))


def check_names(options: Mapping[str, Any], known: tuple[str, ...]) -> None:
    if unknown := [name for name in options if name not in known]:
        raise TypeError(f"the option {unknown[0]!r} does not apply here; these do: {', '.join(known)}")


def chosen(options: Mapping[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    return {name: options[name] for name in names if name in options}


def _in_ray(cluster: str = "default", **access: Any) -> Client:
    from etcray.cluster import Cluster  # slow to import, and not needed with endpoints

    return Cluster.connect(cluster).client(**access)
