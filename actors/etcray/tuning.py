"""The public import path of `etcray.protocol.tuning` and `etcray.config.tuning_options`."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from etcray.config.tuning_options import *  # noqa: F403
from etcray.config.tuning_options import unused_choices
from etcray.errors import OptionsError
from etcray.protocol.spec import Transport as Transport
from etcray.protocol.tuning import *  # noqa: F403

# The rest is for programs and pickles from when the transport was a part of the tuning.
TRANSPORTS: Final = ("streams", "calls", "ray", "direct")


class GatewayPlace(StrEnum):
    """The values of `--gateways-in`, which has no effect any more."""

    ACTORS = "actors"
    MEMBERS = "members"


class Knob(NamedTuple):
    """The bounds and the description of a tuning parameter."""

    least: int
    most: int
    meaning: str


def without_effect(transport: str | None, gateways_in: str | None, numbers: Iterable[str]) -> list[str]:
    """As `unused_choices`. Every transport has an effect, so it is only checked. Raises OptionsError."""
    if transport not in (None, *TRANSPORTS):
        raise OptionsError(f"--transport must be ray or direct, not {transport!r}")
    return unused_choices(gateways_in, numbers)
