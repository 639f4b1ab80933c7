"""Reads the options that say on which Ray nodes members and gateways may live."""

from __future__ import annotations

from collections.abc import Sequence

from etcray.config.option_table import LaunchOptions
from etcray.protocol.spec import Placement
from etcray.supervisor.placement.matching import ANY
from etcray.support.quantities import settled


def chosen(stored: Placement, options: LaunchOptions) -> Placement:
    return settled(
        stored,
        members_on=_words(options.members_on),
        gateways_on=_words(options.gateways_on),
        zone_label=options.zone_label or None,
        leader_on=_words(options.leader_on),
    )


def _words(text: str | Sequence[str] | None) -> tuple[str, ...] | None:
    if text is None:
        return None
    words = [word.strip() for word in (text.split(",") if isinstance(text, str) else text)]
    return tuple(word for word in words if word and word != ANY)
