"""The authority that a cluster is for itself: a certificate and its key, made once, as its token is.

Its actors show it to each other where they talk over a network, and it issues what `--auto-tls` asks for.
Made by the program `openssl`, in directories that only their owner can read.
"""

from __future__ import annotations

import secrets
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from etcray.protocol.spec import Authority
from etcray.support.tls_files import TlsFileError

DAYS: Final = 36_500
OPENSSL_SECONDS_MAX: Final = 60.0

_SETTINGS: Final = """[req]
distinguished_name = name
x509_extensions = authority
[name]
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = critical, digitalSignature, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[machine]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = {names}
"""
_NEW_KEY: Final = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


def can_make() -> bool:
    """Whether the program is here."""
    return shutil.which("openssl") is not None


def found(name: str) -> Authority:
    """A new one, for the cluster of that name. Raises TlsFileError."""
    with tempfile.TemporaryDirectory(prefix="etcray-") as folder:
        settings, cert, key = (Path(folder, file) for file in ("settings", "cert", "key"))
        settings.write_text(_SETTINGS.format(names="DNS:localhost"))
        subject = ("-subj", f"/O=etcray/CN={name}", "-days", str(DAYS), "-config", str(settings))
        _openssl("req", "-x509", *_NEW_KEY, *subject, "-keyout", str(key), "-out", str(cert))
        return Authority(cert.read_text(), key.read_text())


def issue(authority: Authority, names: str, cert: Path, key: Path) -> None:
    """For a machine of these names, as openssl writes them. The authority's own certificate follows in the
    file, so that whoever believes the file believes the authority. Raises TlsFileError."""
    with tempfile.TemporaryDirectory(prefix="etcray-") as folder:
        names_of_files = ("settings", "request", "cert", "key")
        settings, request, own_cert, own_key = (Path(folder, file) for file in names_of_files)
        settings.write_text(_SETTINGS.format(names=names))
        own_cert.write_text(authority.cert)
        own_key.write_text(authority.key)
        configured = ("-config", str(settings), "-subj", "/O=etcray")
        _openssl("req", *_NEW_KEY, *configured, "-keyout", str(key), "-out", str(request))
        issuer = ("-CA", str(own_cert), "-CAkey", str(own_key), "-set_serial", str(secrets.randbits(120) + 1))
        extended = ("-extfile", str(settings), "-extensions", "machine", "-days", str(DAYS))
        _openssl("x509", "-req", "-in", str(request), *issuer, *extended, "-out", str(cert))
    with cert.open("a") as file:
        file.write(authority.cert)


def _openssl(*arguments: str) -> None:
    program = shutil.which("openssl")
    if program is None:
        raise TlsFileError("openssl was not found: install it")
    done = subprocess.run(
        [program, *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=OPENSSL_SECONDS_MAX,
        umask=0o077,
    )
    if done.returncode:
        raise TlsFileError(f"openssl failed to create a certificate: {done.stderr.strip().splitlines()[-1]}")
