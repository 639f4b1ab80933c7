"""Expresses the TLS options of an S3 URL as one file of trusted certificates.

Arrow takes time limits only in the constructor of its S3 client, and `tls_ca_dir_path` and
`tls_verify_certificates` only in a URL. The constructor does take `tls_ca_file_path`. So a directory becomes
a file of its certificates, and a server that is not to be verified is trusted with the certificate that it
shows.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import ssl
import tempfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

CONNECT_SECONDS: Final = 10
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{8}\.\d+")
"""OpenSSL trusts only the files of a directory that have such names."""


def trusted_file(options: Mapping[str, str], arguments: Mapping[str, Any]) -> str | None:
    """The `tls_ca_file_path` that replaces a URL's options, given the constructor's other arguments. It is
    None if no file can: the unverified certificate has expired, or names another host. Each call writes the
    same file anew. Raises OSError."""
    given, endpoint = options.get("tls_ca_file_path", ""), arguments["endpoint_override"]
    address = urlsplit(endpoint if "://" in endpoint else f"{arguments['scheme']}://{endpoint}")
    if address.scheme == "http":
        return given
    if options.get("tls_verify_certificates", "").lower() in ("false", "0"):
        shown = address.hostname and _usable_certificate(address.hostname, address.port or 443)
        return _written(endpoint, shown.encode()) if shown else None
    if directory := options.get("tls_ca_dir_path"):
        paths = [one for one in sorted(Path(directory).iterdir()) if _HASHED_NAME.fullmatch(one.name)]
        if first := given or ssl.get_default_verify_paths().cafile:
            paths.append(Path(first))
        return _written(
            f"{directory}\0{given}", b"\n".join(one.read_bytes() for one in paths if one.exists())
        )
    return given


def _usable_certificate(host: str, port: int) -> str:
    """The server's certificate; empty if it fails verification even when it is trusted."""
    certificate = ssl.get_server_certificate((host, port), timeout=CONNECT_SECONDS)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=certificate)
    try:
        with socket.create_connection((host, port), CONNECT_SECONDS) as plain:
            context.wrap_socket(plain, server_hostname=host).close()
    except ssl.SSLCertVerificationError:
        return ""
    return certificate


@cache
def _directory(process_id: int) -> tempfile.TemporaryDirectory[str]:
    """Each process has its own, which is removed at its exit."""
    return tempfile.TemporaryDirectory(prefix="etcray-certificates-")


def _written(source: str, certificates: bytes) -> str:
    path = Path(_directory(os.getpid()).name, hashlib.sha256(source.encode()).hexdigest())
    path.parent.mkdir(mode=0o700, exist_ok=True)  # systems remove old temporary files
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        file.write(certificates)
    os.replace(file.name, path)
    return str(path)
