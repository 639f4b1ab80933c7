"""Detects members that still serve although Ray no longer knows their cluster.

A head that restarts without GCS fault tolerance forms a new Ray cluster. The old workers, with their members
and gateways, keep running until the new head rejects them. They are found at the gateways' last known
endpoints, and recognised by the member IDs in their metrics, which need no authentication.
"""

from __future__ import annotations

import http.client
import re
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from etcray.client.core import sockets
from etcray.client.core.tls import Tls, TlsOptions
from etcray.errors import ClusterRunningError, RayError
from etcray.protocol.spec import ClusterSpec, member_actor_name
from etcray.runtime import ray_runtime, run_file, state_file
from etcray.support.job_paths import is_cached
from etcray_storage.errors import DataDirectoryError

CONNECT_SECONDS: Final = 2.0
ANSWER_SECONDS: Final = 8.0
"""A gateway waits up to 5 s for a member."""
ENDPOINTS_MAX: Final = 64
ANSWER_BYTES_MAX: Final = 1 << 20


class Survivors(NamedTuple):
    """The parts of a cluster that still run without a supervisor."""

    name: str
    endpoints: tuple[str, ...]
    members: tuple[str, ...]
    """The names of the members that answer."""
    has_quorum: bool
    """A linearizable read succeeds."""

    @property
    def summary(self) -> str:
        state = "still serves" if self.has_quorum else "has no quorum, but still answers"
        return (
            f"cluster {self.name} {state} at {','.join(self.endpoints)} with {', '.join(self.members)}. Its "
            "supervisor was not found in Ray, as after a restart of the head, so nothing is replaced"
        )


ADVICE: Final = (
    "Restart Ray on those machines (`ray stop`, then `ray start --address`), and run `etcray up` again. The "
    "members keep their data"
)


def check(spec: ClusterSpec, endpoints: Iterable[str], tell: Callable[[str], None]) -> None:
    """Runs before a stored cluster starts in the connected Ray. Raises ClusterRunningError if the cluster
    still serves outside that Ray. The new supervisor takes over members inside it."""
    if ray_runtime.actor_names(member_actor_name(spec.name, "")) or (left := find(spec, endpoints)) is None:
        return
    if left.has_quorum:
        raise ClusterRunningError(f"{left.summary}. {ADVICE}")
    tell(f"warning: {left.summary}. Restart Ray on those machines, so that their members can rejoin")


@contextmanager
def named_in_errors(stored: ClusterSpec | None, endpoints: Iterable[str]) -> Iterator[None]:
    """Adds the surviving members, if any, to a RayError raised in the block."""
    try:
        yield
    except RayError as error:
        if stored is None or (left := find(stored, endpoints)) is None:
            raise
        raise RayError(f"{error}. Meanwhile {left.summary}") from error


def of_name(name: str) -> Survivors | None:
    """Finds a cluster's survivors through this machine's run record, or else the default data directory."""
    record = run_file.read(name)
    directory = Path("etcray-data", name).absolute() if record is None else Path(record.data_directory)
    with suppress(DataDirectoryError):
        if not is_cached(directory) and (spec := state_file.load(directory, name)) is not None:
            return find(spec, () if record is None else record.endpoints)
    return None


def find(spec: ClusterSpec, endpoints: Iterable[str] = ()) -> Survivors | None:
    """Probes `endpoints` and the stored gateways. Returns None if no member of this cluster answers."""
    if all(member.pin is None for member in spec.members):
        return None  # it ran in a Ray of its own
    scheme = "" if spec.client_tls is None else sockets.SECURE
    known = list(dict.fromkeys([*(scheme + one.address for one in spec.gateways), *endpoints]))[
        :ENDPOINTS_MAX
    ]
    with ThreadPoolExecutor(max(1, len(known))) as pool:
        answers = dict(zip(known, pool.map(lambda endpoint: _ask(spec, endpoint), known), strict=True))
    found = {endpoint: answer for endpoint, answer in answers.items() if answer[0]}
    if not found:
        return None
    members = sorted({name for names, _ in found.values() for name in names})
    return Survivors(spec.name, tuple(found), tuple(members), any(quorum for _, quorum in found.values()))


def _ask(spec: ClusterSpec, endpoint: str) -> tuple[list[str], bool]:
    """The members of this cluster that answer through an endpoint, and whether they have a quorum."""
    targets = _get(spec, endpoint, "/metrics/targets") or ""
    listed = dict(re.findall(r'/metrics/members/([0-9a-f]+)",\s*"instance":\s*"([^"]*)"', targets))
    if listed.keys().isdisjoint(f"{member.id:x}" for member in spec.members):
        return [], False
    names = [name for member, name in listed.items() if _get(spec, endpoint, f"/metrics/members/{member}")]
    return names, _get(spec, endpoint, "/readyz/linearizable_read") is not None


def _get(spec: ClusterSpec, endpoint: str, path: str) -> str | None:
    """The response body, or None unless the status is 200. The server's certificate is not verified, because
    nothing secret is sent."""
    tls, cert, key = spec.client_tls, None, None
    if tls is not None and tls.asks_for_certificates:
        cert, key = tls.client_cert_file or tls.cert_file, tls.client_key_file or tls.key_file
    with suppress(OSError, ValueError, http.client.HTTPException):
        host, port = sockets.host_and_port(endpoint)
        context = Tls(TlsOptions(None, cert, key, True)).context(endpoint, "http/1.1")
        connection = (
            http.client.HTTPConnection(host, port, timeout=CONNECT_SECONDS)
            if context is None
            else http.client.HTTPSConnection(host, port, timeout=CONNECT_SECONDS, context=context)
        )
        with closing(connection):
            connection.connect()
            connection.sock.settimeout(ANSWER_SECONDS)
            connection.request("GET", path)
            with connection.getresponse() as response:
                if response.status == http.client.OK:
                    return response.read(ANSWER_BYTES_MAX).decode(errors="replace")
    return None
