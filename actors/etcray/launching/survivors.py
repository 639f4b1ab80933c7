"""Detects members that still serve although Ray's head is down, or no longer knows their cluster.

A head that restarts without GCS fault tolerance forms a new Ray cluster. The old workers, with their members
and gateways, keep running until the new head rejects them. They are found at the gateways' last known
endpoints, and recognised by the member IDs in their metrics, which need no authentication. A gateway on
this machine is also found by its record.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Set
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from etcray.client.core import sockets
from etcray.client.core.tls import TlsOptions
from etcray.launching.inspection.probing import ENDPOINTS_MAX, Probe, probe_all
from etcray.protocol.spec import ClientTls, ClusterSpec
from etcray.runtime import gateway_records, run_file, state_file
from etcray.support.job_paths import is_cached
from etcray.support.own_address import is_loopback
from etcray_storage.errors import DataDirectoryError


class Survivors(NamedTuple):
    """The gateways of a cluster that answer without Ray."""

    name: str
    probes: tuple[Probe, ...]

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(probe.endpoint for probe in self.probes)

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the members that answer."""
        return tuple(sorted({name for probe in self.probes for name in probe.members}))

    @property
    def has_quorum(self) -> bool:
        return any(probe.has_quorum for probe in self.probes)

    @property
    def state(self) -> str:
        if self.has_quorum:
            return "still serves"
        if any(probe.has_leader for probe in self.probes):
            return "has a leader, but does not serve"
        return "has no quorum, but still answers" if self.members else "does not serve"

    @property
    def summary(self) -> str:
        members = ", ".join(self.members) or "no member"
        return (
            f"cluster {self.name} {self.state} at {','.join(self.endpoints)} with {members}. Its supervisor "
            "was not found in Ray, as when the head is down or was restarted, so nothing is replaced"
        )


class Gateways(NamedTuple):
    """Where a cluster's gateways may answer."""

    name: str
    endpoints: tuple[str, ...] = ()
    certain: Collection[str] = ()
    """The endpoints at which no other cluster can answer. Elsewhere, one of `ids` must be listed."""
    ids: Set[str] = frozenset()
    tls: TlsOptions = TlsOptions()
    """The cluster's own files, with which a client verifies these gateways and is admitted by them."""
    is_given: bool = False
    """The endpoints and `tls` are the user's."""

    @property
    def probing_tls(self) -> TlsOptions:
        """Recorded servers are not verified, because a probe sends nothing secret."""
        unverified = self.tls._replace(server_cert=None, insecure_skip_tls_verify=True)
        return self.tls if self.is_given else unverified

    def is_own(self, probe: Probe) -> bool:
        return not probe.problem and (probe.endpoint in self.certain or not self.ids.isdisjoint(probe.listed))


def recorded(name: str, cert: str | None = None, key: str | None = None) -> Gateways:
    """The gateways that this machine's gateway records name, its run record, or else the default data
    directory. `cert` and `key` replace the cluster's own client certificate."""
    record = run_file.read(name)
    local = [gateway for gateway in gateway_records.living() if gateway.name == name]
    directories = [one.data_directory for one in (*local, record) if one is not None]
    directory = Path(directories[0]) if directories else Path("etcray-data", name).absolute()
    certain = [gateway.endpoint for gateway in local]
    if record is not None and record.ray_directory and record.launcher_lives:
        # The gateways in a private Ray write no records. An advertised name might lead to another cluster.
        certain += [one for one in record.endpoints if is_on_loopback(one)]
    with suppress(DataDirectoryError):
        spec = None if is_cached(directory) else state_file.load(directory, name)
        may_run = spec and (any(one.pin for one in spec.members) or (record and record.launcher_lives))
        if spec is not None and may_run:
            known = [*certain, *(() if record is None else record.endpoints)]
            return _of_spec(spec, known, cert, key)._replace(certain=certain)
    tls = _own_files(local[0].client_tls if local else None, "", cert, key)
    return Gateways(name, tuple(dict.fromkeys(certain)), certain, tls=tls)


def of_name(name: str) -> Survivors | None:
    gateways = recorded(name)
    return _answering(gateways, lambda probe: bool(probe.members) or probe.endpoint in gateways.certain)


def find(spec: ClusterSpec, endpoints: Iterable[str] = ()) -> Survivors | None:
    """Probes `endpoints` and the stored gateways. Returns None if no member of this cluster answers."""
    return _answering(_of_spec(spec, endpoints, None, None), lambda probe: bool(probe.members))


def is_on_loopback(endpoint: str) -> bool:
    return is_loopback(endpoint.rpartition("//")[2].rpartition(":")[0].strip("[]"))


def _of_spec(spec: ClusterSpec, endpoints: Iterable[str], cert: str | None, key: str | None) -> Gateways:
    scheme = "" if spec.client_tls is None else sockets.SECURE
    known = dict.fromkeys([*endpoints, *(scheme + one.address for one in spec.gateways)])
    tls = _own_files(spec.client_tls, "" if spec.authority is None else spec.authority.cert, cert, key)
    ids = {f"{member.id:x}" for member in spec.members}
    return Gateways(spec.name, tuple(known)[:ENDPOINTS_MAX], ids=ids, tls=tls)


def _answering(gateways: Gateways, counts: Callable[[Probe], bool]) -> Survivors | None:
    probes = probe_all(gateways.endpoints, gateways.probing_tls)
    own = tuple(probe for probe in probes if gateways.is_own(probe) and counts(probe))
    return Survivors(gateways.name, own) if own else None


def _own_files(tls: ClientTls | None, authority: str, cert: str | None, key: str | None) -> TlsOptions:
    """Pins the cluster's CA if that issues the gateways' certificates, and else this machine's
    certificate."""
    if tls is None:
        return TlsOptions()
    if cert is None and tls.asks_for_certificates:
        cert, key = tls.client_cert_file or tls.cert_file, tls.client_key_file or tls.key_file
    return TlsOptions(cert=cert, key=key, server_cert=(authority if tls.is_made else "") or tls.cert_file)
