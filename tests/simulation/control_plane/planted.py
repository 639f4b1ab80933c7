"""Faults that the control plane has had. The simulation must find each one when it is put back."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, NamedTuple
from unittest import mock

from msgspec.structs import replace

from etcray.protocol import logged_settings
from etcray.protocol.spec import ClusterSpec
from etcray.runtime import identity
from etcray.supervisor.lifecycle import Lifecycle
from etcray.supervisor.placement import locating, spread
from etcray.supervisor.push import Pusher
from etcray.supervisor.spec_store import SpecStore


class Planted(NamedTuple):
    patch: Any
    """A context manager."""
    symptom: str
    """Part of the violation's message."""
    side_effects: tuple[str, ...] = ()
    """Parts of other violations that the fault causes. They do not count as finding it."""
    first_seed: int = 0
    """Where the search begins, for a fault that few seeds show."""


def _highest_version_wins(entries: Iterable[identity.Entry], **options: Any) -> Any:
    found = [one for one in identity.clusters_in(entries) if one.record is not None]
    if options["selected"] or not found:
        return _decide(entries, **options)
    highest = max(found, key=lambda one: one.record.age)
    return identity.Open(highest, tuple(one for one in found if one is not highest))


def _formed_only_with_all(store: SpecStore, unopened: Collection[str]) -> None:
    if not unopened:
        _formed(store, unopened)


def _spec_wins(spec: ClusterSpec, version: int, _stored: bytes) -> ClusterSpec:
    return replace(spec, settings_version=version)


def _open_at_once(lifecycle: Lifecycle, **_options: bool) -> None:
    _turn(lifecycle)


def _push_history_at_once(pusher: Pusher) -> None:
    pusher._has_found_history = True
    _push(pusher)


_turn, _push = Lifecycle.turn, Pusher.turn
_decide, _formed = identity.decide, SpecStore.formed

PLANTED = {
    "two clusters": Planted(
        mock.patch.object(identity, "decide", _highest_version_wins), "chose between two clusters"
    ),
    "late founder": Planted(
        mock.patch.object(SpecStore, "formed", _formed_only_with_all), "did not heal", first_seed=42
    ),
    "late volume": Planted(
        mock.patch.object(locating, "_awaits_volume", return_value=False), "before --replace-after"
    ),
    "shared host": Planted(
        mock.patch.object(spread, "may_succeed", return_value=True), "a replacement gives"
    ),
    "unconfirmed leader": Planted(
        mock.patch.object(Lifecycle, "has_unconfirmed_members", return_value=False),
        "loses its link to the leader",
        first_seed=322,
    ),
    "unconfirmed history": Planted(
        mock.patch.object(Pusher, "turn", _push_history_at_once), "loses its link to history"
    ),
    "early gateway": Planted(mock.patch.object(Lifecycle, "turn", _open_at_once), "setting is undone"),
    "outdated spec": Planted(
        mock.patch.object(logged_settings, "with_logged", _spec_wins),
        "acknowledged setting is undone",
        side_effects=("has outdated state",),
    ),
}
