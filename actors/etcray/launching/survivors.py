"""Detects members that still serve although Ray's head is down, or no longer knows their cluster.

A head that restarts without GCS fault tolerance forms a new Ray cluster. The old workers, with their members
and gateways, keep running until the new head rejects them. They are found at the gateways' last known
endpoints, and recognised by the member IDs in their metrics, which need no authentication. A gateway on
this machine is also found by its record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from etcray.client.core import sockets
from etcray.client.core.tls import TlsOptions
from etcray.launching.inspection.probing import Probe, probe_all
from etcray.launching.rules.wording import RESTART_RAY
from etcray.protocol.spec import ClientTls, ClusterSpec
from etcray.runtime import gateway_records, run_file, state_file
from etcray.support.job_paths import is_cached
from etcray_storage.errors import DataDirectoryError


class Survivors(NamedTuple):
    """The gateways of a cluster that answer without Ray."""

    name: str
    probes: tuple[Probe, ...]
    tls: TlsOptions = TlsOptions()
    """The cluster's own files, with which a client verifies these gateways and is admitted by them."""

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

    def describe(self, state: str) -> str:
        cluster = f"cluster {self.name}" if self.name else "the cluster"
        members = ", ".join(self.members) or "no member"
        return f"{cluster} {state} at {','.join(self.endpoints)} with {members}"

    @property
    def summary(self) -> str:
        return (
            f"{self.describe(self.state)}. Its supervisor was not found in Ray, as when the head is down or "
            "was restarted, so nothing is replaced"
        )


ADVICE_IF_LOST: Final = f"If the head has lost its state, restart {RESTART_RAY}"


def of_name(name: str, cert: str | None = None, key: str | None = None) -> Survivors | None:
    """Finds a cluster's survivors through this machine's gateways, its run record, or else the default data
    directory. `cert` and `key` replace the cluster's own client certificate."""
    record = run_file.read(name)
    local = [gateway for gateway in gateway_records.living() if gateway.name == name]
    recorded = [one.data_directory for one in (*local, record) if one is not None]
    directory = Path(recorded[0]) if recorded else Path("etcray-data", name).absolute()
    endpoints = [gateway.endpoint for gateway in local]
    with suppress(DataDirectoryError):
        spec = None if is_cached(directory) else state_file.load(directory, name)
        known = [*endpoints, *(() if record is None else record.endpoints)]
        may_run = spec and (any(one.pin for one in spec.members) or (record and record.launcher_lives))
        if spec is not None and may_run and (left := find(spec, known, cert, key)) is not None:
            return left
    if not local:
        return None
    tls = _own_files(local[0].client_tls, "", cert, key)
    return _answering(name, endpoints, tls, lambda probe: not probe.problem)


def find(
    spec: ClusterSpec, endpoints: Iterable[str] = (), cert: str | None = None, key: str | None = None
) -> Survivors | None:
    """Probes `endpoints` and the stored gateways. Returns None if no member of this cluster answers."""
    scheme = "" if spec.client_tls is None else sockets.SECURE
    known = [*endpoints, *(scheme + one.address for one in spec.gateways)]
    tls = _own_files(spec.client_tls, "" if spec.authority is None else spec.authority.cert, cert, key)
    ids = {f"{member.id:x}" for member in spec.members}
    return _answering(spec.name, known, tls, lambda one: bool(one.members and ids.intersection(one.listed)))


def _answering(
    name: str, endpoints: list[str], tls: TlsOptions, is_own: Callable[[Probe], bool]
) -> Survivors | None:
    """The servers' certificates are not verified, because a probe sends nothing secret."""
    unverified = tls._replace(server_cert=None, insecure_skip_tls_verify=True)
    probes = tuple(filter(is_own, probe_all(endpoints, unverified)))
    return Survivors(name, probes, tls) if probes else None


def _own_files(tls: ClientTls | None, authority: str, cert: str | None, key: str | None) -> TlsOptions:
    """Pins the cluster's CA if that issues the gateways' certificates, and else this machine's
    certificate."""
    if tls is None:
        return TlsOptions()
    if cert is None and tls.asks_for_certificates:
        cert, key = tls.client_cert_file or tls.cert_file, tls.client_key_file or tls.key_file
    return TlsOptions(cert=cert, key=key, server_cert=(authority if tls.is_made else "") or tls.cert_file)
