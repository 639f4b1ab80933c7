"""Finds a running cluster by its name, and its gateways and client URLs."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from etcray.errors import ClusterError, ClusterNotFoundError, ClusterRunningError
from etcray.protocol.spec import gateway_actor_name, supervisor_actor_name
from etcray.protocol.status import ClusterStatus, GatewayReport, decode_status, nearest_first
from etcray.runtime import gateway_records, ray_connection, ray_private, ray_runtime, run_file
from etcray.support import release
from etcray.support.own_address import is_loopback
from etcray.support.shell import shell_word
from etcray_storage.protocol.types import MemberId

GATEWAY_SECONDS: Final = 2.0
ANNOUNCED_TO_MAX: Final = 8
"""The guarded gateways to which a client announces its address at one time."""
_ASK: Final = "`etcray status` says whether it serves, and what to do"


def places(name: str, address: str | None) -> list[tuple[str, str]]:
    """Where to look for a cluster, in order: a Ray address, and the path of its token if etcray generated
    one. Raises ClusterNotFoundError if there is nowhere to look."""
    record = run_file.read(name)
    record = record if record is not None and may_run(record) else None
    if address is not None:
        check_auto(address)
        return [(address, record.token_path if record and record.ray_address == address else "")]
    # If the record names the connected Ray, use the record, which has the token: another thread may close
    # this process's connection before it can be shared.
    current = ray_connection.connected_address() if ray_connection.is_connected() else ""
    found = [("auto", "")] if current and (record is None or record.ray_address != current) else []
    if record is not None:
        found.append((record.ray_address, record.token_path))
    if not found and (started := ray_connection.started_here()):
        found.append((started, ""))
    if not found:
        raise not_found(name)
    return found


def check_auto(address: str) -> None:
    """Raises RayError if `auto` means a head that is down, for which Ray would wait minutes."""
    if address == "auto" and not ray_connection.is_connected():
        ray_connection.check_reachable(ray_connection.configured_address())


def not_found(name: str) -> ClusterNotFoundError:
    """The error for a cluster if no Ray answers."""
    if may_exist(name):
        return ClusterNotFoundError(f"cluster {name!r} cannot be reached, because no Ray answers. {_ASK}")
    return ClusterNotFoundError(f"no cluster named {name!r} is running on this machine. {advice(name)}")


def may_exist(name: str) -> bool:
    """Whether members may run although no Ray answers. Those in a joined Ray outlive its head, and a restart
    of this machine."""
    record = run_file.read(name)
    was_joined = record is not None and bool(record.ray_address) and not record.ray_directory
    return was_joined or is_in_network_ray() or has_gateway_here(name)


def is_in_network_ray() -> bool:
    """Whether this machine belongs to a Ray that other machines can join."""
    head = ray_connection.configured_address()
    return bool(head) and not is_loopback(head.rpartition(":")[0].strip("[]"))


def has_gateway_here(name: str) -> bool:
    return any(gateway.name == name for gateway in gateway_records.living())


def head_of(name: str, address: str | None) -> str:
    """The address of the Ray in which `places` would look, whether it answers or not. Empty if there is none,
    or if this process is connected."""
    record = run_file.read(name)
    if address not in (None, "auto"):
        return address or ""
    if ray_connection.is_connected():
        return ""
    if address is None and record is not None and may_run(record):
        return record.ray_address
    joined = "" if record is None or record.ray_directory else record.ray_address
    return ray_connection.configured_address() or joined


def may_run(record: run_file.RunRecord) -> bool:
    """Whether the recorded cluster may still run. A cluster in a joined Ray outlives its launcher."""
    is_detached = record.is_from_this_boot and not record.ray_directory
    return bool(record.ray_address) and (record.launcher_lives or is_detached)


def find_supervisor(name: str) -> Any:
    """The handle of a cluster's supervisor in the connected Ray, or None."""
    return ray_runtime.find_actor(supervisor_actor_name(name))


def names() -> list[str]:
    """The names of the clusters in the connected Ray."""
    ending = supervisor_actor_name("")
    found = [actor.removesuffix(ending) for actor in ray_runtime.actor_names("") if actor.endswith(ending)]
    return [name for name in found if "/" not in name]  # not a member that is called supervisor


def supported_status(name: str, encoded: bytes) -> ClusterStatus:
    """Decode the status of cluster `name`. Raises as `supported` does."""
    try:
        return supported(decode_status(encoded))
    except msgspec.ValidationError as error:
        raise _too_old(name) from error


def supported(status: ClusterStatus) -> ClusterStatus:
    """Raises ClusterRunningError if an actor runs a release that this one cannot work with. A call of a
    method that such an actor lacks would kill it."""
    if not status.supervisor.version or any(map(release.is_too_old, status.versions)):
        raise _too_old(status.name)
    return status


def _too_old(name: str) -> ClusterRunningError:
    return ClusterRunningError(
        f"cluster {name!r} runs a release of etcray that is too old for a rolling upgrade; nothing was "
        f"changed. Upgrade it with `etcray down --name {name}`, then `etcray up` with its usual options"
    )


def advice(name: str, in_ray: Sequence[str] = ()) -> str:
    """Advice for a cluster that was not found. `in_ray` names the clusters in the Ray that was searched."""
    record = run_file.read(name)
    if record is not None and record.launcher_lives and not record.ray_address:
        return f"It is still starting, in process {record.process_id}"
    if record is not None and record.launcher_lives:
        return f"Its launcher, process {record.process_id}, still runs: see `etcray logs`"
    if has_gateway_here(name):
        return f"One of its gateways still runs on this machine. {_ASK}"
    if record is not None:
        return f"To start it again with its data: `etcray up {record.options}`"
    launched = [record.name for record in run_file.read_all() if record.launcher_lives]
    if running := ", ".join(sorted({*launched, *in_ray})):
        return f"Running clusters: {running}. Choose one by its name, or give the address of its Ray"
    word = shell_word(name)
    return f"Start it with `etcray up --name {word} --data-dir DIRECTORY`, or give the address of its Ray"


def client_urls(status: ClusterStatus) -> dict[MemberId, tuple[str, ...]]:
    """Each member's client URLs, from a gateway in the connected Ray, or from `status` if none answers."""
    urls = {member.id: member.client_urls for member in status.members}
    started = [(member.name, member.id) for member in status.members if member.client_urls]
    for gateway in status.gateways:
        actor = _find_gateway(status, gateway)
        if gateway.phase != "serving" or actor is None:
            continue
        for told in ray_runtime.wait_for([actor.member_urls.remote(members=started)], GATEWAY_SECONDS):
            return urls | {member: tuple(own) for member, own in told.items()}
    return urls


def _find_gateway(status: ClusterStatus, gateway: GatewayReport) -> Any:
    key = gateway.name.removeprefix("gateway").removeprefix("-")
    return ray_runtime.find_actor(gateway_actor_name(status.name, key))


def endpoints_for_client(status: ClusterStatus) -> list[str]:
    """The endpoints for a client in this process, the nearest first. Needs a connection to Ray.

    A guarded gateway knows only the addresses of Ray's nodes. So it is told the one from which this process
    connects if that is another, as with Ray Client or on a node with several addresses."""
    own = ray_runtime.own_address()
    endpoints = nearest_first(status, own)
    guarded = {one.address: one for one in status.gateways if one.is_guarded and one.phase == "serving"}
    addresses = [address for one in endpoints if (address := one.removeprefix("https://")) in guarded]
    asked = []
    for address in addresses[:ANNOUNCED_TO_MAX]:
        source = _source_address(address)
        is_unknown = source and (source != own or ray_private.is_client())
        if is_unknown and (actor := _find_gateway(status, guarded[address])) is not None:
            asked.append(actor.admit.remote(addresses=[source]))
    ray_runtime.wait_for(asked, GATEWAY_SECONDS)
    return endpoints


def _source_address(endpoint: str) -> str:
    """The address from which this machine reaches HOST:PORT, or empty. Nothing is sent."""
    host, _, port = endpoint.rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((host.strip("[]"), int(port)))
        return str(probe.getsockname()[0])
    return ""


@dataclass(frozen=True)
class GatewayFinder:
    """Finds the gateways of a cluster in this process's Ray; see `client.core.gateways`."""

    name: str
    cluster_id: int
    """Keeps clients from switching to another cluster of the same name."""

    def __call__(self) -> list[str]:
        if (session := ray_connection.current()) is None:
            return []
        with suppress(ClusterError), ray_connection.calls(session) as ray, suppress(ray.exceptions.RayError):
            supervisor = ray_runtime.find_actor(supervisor_actor_name(self.name))
            asked = [] if supervisor is None else [supervisor.status.remote()]
            for status in map(decode_status, ray_runtime.wait_for(asked, GATEWAY_SECONDS)):
                if status.cluster_id == self.cluster_id:
                    return endpoints_for_client(status)
        return []


def finder_of(status: ClusterStatus) -> GatewayFinder | None:
    """None if all gateways are on loopback addresses, because those never move."""
    hosts = [gateway.address.rpartition(":")[0].strip("[]") for gateway in status.gateways]
    return None if all(map(is_loopback, hosts)) else GatewayFinder(status.name, status.cluster_id)
