"""The options for tokens, password hashing and CORS, by the names of etcd's flags."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Final

from etcray.config.option_table import ClientAuthOptions
from etcray.errors import OptionsError
from etcray.gateway.auth.json_web_tokens import ignored_options, web_tokens
from etcray.gateway.http.origins import is_origin
from etcray.protocol.spec import ClientAuth, ClusterSpec
from etcray.support.quantities import settled

BCRYPT_COSTS: Final = range(4, 32)


NO_AUTH_OPTIONS: Final = ClientAuthOptions()


def chosen(stored: ClientAuth, options: ClientAuthOptions) -> ClientAuth:
    """The stored settings, updated by the options. Raises OptionsError, also for unusable key files."""
    auth = settled(
        stored,
        token=_with_absolute_paths(options.auth_token) if options.auth_token else None,
        token_ttl_seconds=options.auth_token_ttl,
        bcrypt_cost=options.bcrypt_cost,
        cors=options.cors or None,
    )
    if auth.token_ttl_seconds <= 0:
        raise OptionsError(f"--auth-token-ttl must be above 0, not {auth.token_ttl_seconds}")
    if auth.bcrypt_cost not in BCRYPT_COSTS:
        least, most = BCRYPT_COSTS[0], BCRYPT_COSTS[-1]
        raise OptionsError(f"--bcrypt-cost must be between {least} and {most}, not {auth.bcrypt_cost}")
    web_tokens(auth.token)
    for origin in auth.cors.split(","):
        if not is_origin(origin):
            raise OptionsError(
                f"--cors takes origins such as https://HOST:PORT, private and *, not {origin!r}"
            )
    return auth


def notes(spec: ClusterSpec) -> Iterator[str]:
    """Warnings to print at the start."""
    for name in ignored_options(spec.client_auth.token):
        yield f"warning: ignoring unknown option {name!r} of --auth-token"


def _with_absolute_paths(setting: str) -> str:
    """Each machine with a gateway reads the keys at the same path."""
    parts = []
    for part in setting.split(","):
        name, equals, value = part.partition("=")
        is_file = name in ("pub-key", "priv-key") and bool(value)
        parts.append(name + equals + (os.path.abspath(os.path.expanduser(value)) if is_file else value))
    return ",".join(parts)


def settings(auth: ClientAuth) -> dict[str, str]:
    """By option, without the dashes in front."""
    return {
        "auth-token": auth.token,
        "auth-token-ttl": str(auth.token_ttl_seconds),
        "bcrypt-cost": str(auth.bcrypt_cost),
        "cors": auth.cors,
    }
