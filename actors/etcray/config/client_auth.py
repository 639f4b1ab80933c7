"""The options for tokens, password hashing and CORS, by the names of etcd's flags."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from etcray.config.option_table import ClientAuthOptions as ClientAuthOptions
from etcray.errors import OptionsError
from etcray.gateway.auth.json_web_tokens import ignored_options, web_tokens
from etcray.gateway.http.origins import is_origin
from etcray.protocol.spec import ClientAuth, ClusterSpec

BCRYPT_COSTS: Final = range(4, 32)


def check(auth: ClientAuth) -> None:
    """Raises OptionsError, also for key files that are unusable on this machine."""
    if auth.token_ttl_seconds <= 0:
        raise OptionsError(f"--auth-token-ttl must be above 0, not {auth.token_ttl_seconds}")
    if auth.bcrypt_cost not in BCRYPT_COSTS:
        least, most = BCRYPT_COSTS[0], BCRYPT_COSTS[-1]
        raise OptionsError(f"--bcrypt-cost must be between {least} and {most}, not {auth.bcrypt_cost}")
    web_tokens(auth.token)
    for origin in auth.cors.split(","):
        if not is_origin(origin):
            raise OptionsError(
                f"--cors takes origins such as https://HOST:PORT, local, private and *, not {origin!r}"
            )


def notes(spec: ClusterSpec) -> Iterator[str]:
    """Warnings to print at the start."""
    for name in ignored_options(spec.client_auth.token):
        yield f"warning: ignoring unknown option {name!r} of --auth-token"
