"""Creates the certificate of a machine's gateways for `--auto-tls`.

The cluster's CA issues it. The CA's certificate is in the same file, so clients can verify the servers with
that file. The key is readable only by its owner, and never leaves the machine.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from etcray.protocol.spec import Authority, ClientTls, ClusterSpec, GatewaySpec
from etcray.runtime.authority import issue
from etcray.support.tls_files import TlsFileError
from etcray_storage.files.locks import take_lock

NAMES: Final = "names"
"""A file beside the certificate that records its host names and its CA."""
ALWAYS: Final = ("localhost", "127.0.0.1", "::1")


def ensure(tls: ClientTls, authority: Authority | None, hosts: Iterable[str]) -> None:
    """Create the certificate, unless there is one for these hosts from this CA. Raises TlsFileError."""
    if authority is None:
        raise TlsFileError("the cluster has no certificate authority for --auto-tls: start it again")
    folder = Path(tls.cert_file).parent
    names = ",".join(sorted({_name(host) for host in (*ALWAYS, os.uname().nodename, *hosts) if host}))
    note = f"{names}\n{authority.cert}"
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with _alone_in(folder.parent):
            if not (folder / NAMES).is_file() or (folder / NAMES).read_text() != note:
                _make_way(folder, Path(tls.cert_file), Path(tls.key_file))
                issue(authority, names, Path(tls.cert_file), Path(tls.key_file))
                (folder / NAMES).write_text(note)
    except OSError as error:
        if isinstance(error, TlsFileError):
            raise
        raise TlsFileError(f"cannot make a certificate in {folder}: {error.strerror}") from error


def _make_way(folder: Path, *files: Path) -> None:
    """Remove the previous certificate and key. `NAMES` is created before them, and so proves that they are
    etcray's."""
    folder.mkdir(mode=0o700, exist_ok=True)
    for file in files:
        if file.exists() and not (folder / NAMES).is_file():
            raise TlsFileError(f"--auto-tls would replace {file}, which etcray did not write: move it away")
    (folder / NAMES).write_text("")
    for file in files:
        file.unlink(missing_ok=True)


@contextmanager
def _alone_in(folder: Path) -> Iterator[None]:
    """Lock the folder, because several gateways of a machine may start at once."""
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        take_lock(lock, wait=True)
        yield
    finally:
        os.close(lock)


def hosts_of(cluster: ClusterSpec, gateway: GatewaySpec) -> list[str]:
    """Return the hosts by which clients reach the gateways of this gateway's machine."""
    beside = [other for other in cluster.gateways if other.pin == gateway.pin]
    told = [other.advertised.removeprefix("https://").rpartition(":")[0].strip("[]") for other in beside]
    told += [address.host for address in cluster.extra_addresses]
    return [*told, *(host for other in beside for host in (other.host, other.reached, other.also))]


def _name(host: str) -> str:
    try:
        return f"IP:{ipaddress.ip_address(host)}"
    except ValueError:
        return f"DNS:{host}"
