"""The certificate that a machine makes for its gateways: `--auto-tls`.

The cluster's own authority issues it, whose certificate is in the same file: who wants to be certain of the
servers gives it to clients. The key is readable by its owner only, and never leaves the machine.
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
"""A file beside the certificate: for which hosts it is, and from whom."""
ALWAYS: Final = ("localhost", "127.0.0.1", "::1")


def ensure(tls: ClientTls, authority: Authority | None, hosts: Iterable[str]) -> None:
    """Make it, unless there is one for these hosts from this authority. Raises TlsFileError."""
    if authority is None:
        raise TlsFileError("--auto-tls needs the program openssl where `etcray up` runs: install it there")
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
    """Several gateways of a machine may begin at once."""
    lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        take_lock(lock, wait=True)
        yield
    finally:
        os.close(lock)


def hosts_of(cluster: ClusterSpec, gateway: GatewaySpec) -> list[str]:
    """By which clients reach the gateways of this one's machine."""
    beside = [other for other in cluster.gateways if other.pin == gateway.pin]
    told = [other.advertised.removeprefix("https://").rpartition(":")[0].strip("[]") for other in beside]
    told += [address.host for address in cluster.extra_addresses]
    return [*told, *(host for other in beside for host in (other.host, other.reached, other.also))]


def _name(host: str) -> str:
    try:
        return f"IP:{ipaddress.ip_address(host)}"
    except ValueError:
        return f"DNS:{host}"
