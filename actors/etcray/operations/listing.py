"""Lists running clusters: those in one Ray cluster, or all that this machine knows of."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Set
from pathlib import Path
from typing import Final

import msgspec

from etcray.config.restore_options import DRILLS
from etcray.errors import OptionsError, RayError
from etcray.launching import finding, survivors
from etcray.protocol.spec import NAME, supervisor_actor_name
from etcray.protocol.status import ClusterStatus, decode_status
from etcray.runtime import gateway_records, ray_connection, ray_runtime, run_file, state_file

DEFAULT_NAME: Final = "default"
ANSWER_SECONDS: Final = 5.0
"""The total time to wait for the supervisors of one Ray cluster."""


class Listed(msgspec.Struct, frozen=True, kw_only=True):
    """One cluster in the list. Unknown fields are empty or 0."""

    name: str
    state: str
    """ready, alarm, not ready, starting, no answer or unsupervised"""
    members: int = 0
    serving_members: int = 0
    endpoints: tuple[str, ...] = ()
    data_directory: str = ""
    ray_address: str = ""


def clusters(
    address: str | None, warn: Callable[[str], None], ask_gateway: Callable[[str], ClusterStatus | None]
) -> list[Listed]:
    """The running clusters, sorted by name. Raises RayError if the Ray at `address` cannot be joined; without
    an address, an unreachable Ray only causes a warning. `ask_gateway` gets a cluster's name."""
    found = _in_own_rays(ask_gateway) if address is None else {}
    for ray in _joined(address, warn, with_own=True, without={ray for _, ray in found}):
        actors = {name: ray_runtime.find_actor(supervisor_actor_name(name)) for name in finding.names()}
        asked = {name: actor.status.remote() for name, actor in actors.items() if actor is not None}
        answers = ray_runtime.outcomes(asked, ANSWER_SECONDS)
        for name in asked:
            answer = answers.get(name)
            silent = Listed(name=name, state="no answer", ray_address=ray)
            found[name, ray] = _listed(decode_status(answer), ray) if isinstance(answer, bytes) else silent
    known = {name for name, _ in found}
    records: list[run_file.RunRecord | gateway_records.GatewayRecord] = []
    if address is None:
        records = [*gateway_records.living(), *run_file.read_all()]
    for record in {record.name: record for record in records}.values():
        if record.name not in known and (listed := _outside_ray(record)) is not None:
            found[record.name, ""] = listed
    return [found[key] for key in sorted(found)]


def _in_own_rays(ask_gateway: Callable[[str], ClusterStatus | None]) -> dict[tuple[str, str], Listed]:
    """The clusters of those Rays that need not be joined, by name and Ray. This machine has a record of every
    cluster in a Ray that etcray started, so it is enough that all their gateways answer."""
    records = [record for record in run_file.read_all() if finding.may_run(record)]
    found: dict[tuple[str, str], Listed] = {}
    for ray in {record.ray_address for record in records if record.ray_directory}:
        statuses = [ask_gateway(record.name) for record in records if record.ray_address == ray]
        if None not in statuses:
            found |= {(status.name, ray): _listed(status, ray) for status in statuses if status is not None}
    return found


def _listed(status: ClusterStatus, ray: str) -> Listed:
    return Listed(
        name=status.name,
        state="ready" if status.ready else "alarm" if status.serving and status.alarms else "not ready",
        members=len(status.members),
        serving_members=sum(member.phase == "serving" for member in status.members),
        endpoints=status.endpoints,
        data_directory=status.members[0].data_directory.rpartition("/")[0],
        ray_address=ray,
    )


def _outside_ray(record: run_file.RunRecord | gateway_records.GatewayRecord) -> Listed | None:
    if (left := survivors.of_name(record.name)) is not None:
        return Listed(
            name=record.name,
            state="unsupervised",
            serving_members=len(left.members),
            endpoints=left.endpoints,
            data_directory=record.data_directory,
        )
    is_launched = isinstance(record, run_file.RunRecord) and record.launcher_lives
    if not is_launched and not finding.has_gateway_here(record.name):
        return None
    state = "starting" if isinstance(record, run_file.RunRecord) and not record.endpoints else "no answer"
    return Listed(name=record.name, state=state, data_directory=record.data_directory)


def only_name(address: str | None) -> str:
    """The cluster that a command without `--name` means: `default` if it runs, else the only running cluster.
    Raises OptionsError if there are several."""
    if address is None and DEFAULT_NAME in _launched_names():
        return DEFAULT_NAME
    names = running_names(address)
    if len(names) > 1 and DEFAULT_NAME not in names:
        raise OptionsError(
            f"several clusters are running: {', '.join(sorted(names))}. Choose one with --name"
        )
    return names.pop() if len(names) == 1 else DEFAULT_NAME


def name_without_ray(address: str | None) -> tuple[str, bool]:
    """`only_name` as far as this machine's records tell it, and whether Ray might give another name."""
    records = [record for record in run_file.read_all() if record.ray_address and not record.ray_directory]
    names = names_without_ray() or {record.name for record in records}
    has_ray = address or records or ray_connection.is_connected() or ray_connection.configured_address()
    if not has_ray or (len(names) > 1 and DEFAULT_NAME not in names):
        return only_name(address), False
    is_default = address is None and DEFAULT_NAME in names_without_ray()
    return names.pop() if len(names) == 1 else DEFAULT_NAME, not is_default


def running_names(address: str | None) -> set[str]:
    """The names of the clusters that run, or else that may. Raises RayError for an `address`."""
    names = _launched_names() if address is None else set()
    for _ in _joined(address, lambda warning: None, with_own=False):
        names.update(finding.names())
    if names or address is not None:
        return names
    if names := {gateway.name for gateway in gateway_records.living()}:
        return names
    # The members may have outlived Ray. If not, the command's error says how to start the cluster.
    records = run_file.read_all()
    return {records[0].name} if len(records) == 1 else set()


def names_without_ray() -> set[str]:
    """The names of the clusters with a launcher or a gateway on this machine."""
    return _launched_names() | {gateway.name for gateway in gateway_records.living()}


def _launched_names() -> set[str]:
    return {record.name for record in run_file.read_all() if record.launcher_lives}


def stored_names(data_dir: Path) -> set[str]:
    """The names of the clusters that have a state file in this data directory, or a member's copy of one."""
    own = (path.parent.name for path in data_dir.glob(f"*/{state_file.FILE_NAME}"))
    copied = (path.parent.parent.name for path in data_dir.glob(f"*/*/{state_file.FILE_NAME}"))
    return {name for name in (*own, *copied) if NAME.fullmatch(name) and name != DRILLS}


def only_target(running: Set[str], stored: Set[str]) -> str:
    """The cluster that a destructive command without `--name` means. Raises OptionsError if several qualify.

    Every running cluster qualifies. A stopped one is chosen only if it is named `default`, and then the other
    stopped ones qualify too. If there are only stopped ones of other names, the user has to choose."""
    names = running | stored if DEFAULT_NAME in stored - running or not running else running
    if len(names) > 1 or names - running - {DEFAULT_NAME}:
        shown = (name if name in running else f"{name} (stopped)" for name in sorted(names))
        raise OptionsError(f"nothing was changed: this could mean {' or '.join(shown)}. Choose with --name")
    return next(iter(names), DEFAULT_NAME)


def _joined(
    address: str | None, warn: Callable[[str], None], *, with_own: bool, without: Set[str] = frozenset()
) -> Iterator[str]:
    """Connects to each known Ray in turn, and yields its address. `with_own` includes the Ray instances that
    etcray started. The addresses in `without` are skipped."""
    records = [record for record in run_file.read_all() if finding.may_run(record)]
    tokens = {record.ray_address: record.token_path for record in records}
    if address is not None:
        finding.check_auto(address)
        places = [address]
    elif ray_connection.is_connected():
        places = ["auto"]
    else:
        places = [record.ray_address for record in records if with_own or not record.ray_directory]
        places += [ray_connection.started_here()]
    for place in [one for one in dict.fromkeys(places) if one and one not in without]:
        try:
            session = ray_connection.join(place, tokens.get(place, ""))
        except RayError as error:
            if address is not None:
                raise
            warn(f"warning: {error}")
            continue
        try:
            yield session.address
        finally:
            ray_connection.leave(session)
