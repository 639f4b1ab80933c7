"""Chooses a launch's transport: the requested or stored one, unless it would send data unencrypted."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from etcray.errors import OptionsError
from etcray.protocol.spec import ClusterSpec, Transport
from etcray.runtime import spec_secrets
from etcray.support.own_address import is_loopback

NOT_ENCRYPTED: Final = (
    "clients use TLS, but this Ray does not encrypt, so --transport ray would send keys and values between "
    "machines in the clear"
)


def kept_private(
    spec: ClusterSpec, said: str | None, warn: Callable[[str], None] = lambda _line: None
) -> ClusterSpec:
    """If clients use TLS, traffic between machines must be encrypted too. So if Ray does not encrypt, this
    switches to `direct`, or raises OptionsError if the user asked for `ray`. The secrets are withheld from
    such a Ray in any case.
    """
    is_exposed = spec.client_tls is not None and spec.is_ray_readable
    spec = msgspec.structs.replace(spec, withholds_secrets=spec.is_ray_readable)
    if spec.transport is Transport.DIRECT or not is_exposed:
        return spec
    if said is not None:
        raise OptionsError(f"{NOT_ENCRYPTED}. Start Ray with RAY_USE_TLS=1, or use --transport direct")
    warn(f"warning: using --transport direct, which has its own TLS and its own ports: {NOT_ENCRYPTED}")
    return msgspec.structs.replace(spec, transport=Transport.DIRECT)


def is_readable(nodes: Iterable[dict[str, Any]]) -> bool:
    """Whether traffic between these nodes of a joined Ray may cross a network unencrypted."""
    if spec_secrets.is_ray_encrypted():
        return False
    return not all(is_loopback(node["NodeManagerAddress"]) for node in nodes)
