"""Builds a gateway's SSL context from etcd's TLS options, and reads the names in client certificates."""

from __future__ import annotations

import base64
import ssl
from typing import Any, Final, NamedTuple

from etcray.gateway.tls import validity
from etcray.gateway.tls.validity import CERTIFICATE, CRL, pem_blocks
from etcray.protocol.spec import ClientTls
from etcray.support.tls_files import TlsFileError, load_authorities, load_identity, read_file, source

ALPN: Final = ("h2", "http/1.1")
VERSIONS: Final = {
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}
"""The TLS versions, by etcd's names for them."""

SUITES: Final = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
}
"""OpenSSL's names of the TLS 1.2 suites, by Go's names, which etcd uses. Those that Go calls insecure are
left out.
"""
SUITES_ALWAYS: Final = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)
"""The TLS 1.3 suites, which cannot be disabled, as in Go."""


class Contents(NamedTuple):
    """The contents of a gateway's TLS files. Empty if a file is not configured."""

    cert: bytes = b""
    key: bytes = b""
    trusted: bytes = b""
    revoked: bytes = b""
    """The certificate revocation lists, in PEM."""


def parts_of(tls: ClientTls) -> list[tuple[str, ...]]:
    """The paths of the files that only work together: own certificate and key, trusted CAs, revocations."""
    parts = [(tls.cert_file, tls.key_file), (tls.trusted_ca_file,), (tls.crl_file,)]
    return [tuple(path for path in part if path) for part in parts]


def read_files(tls: ClientTls, before: Contents | None = None, part: int | None = None) -> Contents:
    """Read all files, or only the group with the index `part` in `parts_of`; the other contents then come
    from `before`. Raises TlsFileError.
    """
    cert, key, trusted, revoked = before or Contents()
    if part in (None, 0):
        cert, key = read_file(tls.cert_file, "certificate"), read_file(tls.key_file, "key")
    if part in (None, 1) and tls.trusted_ca_file:
        trusted = read_file(tls.trusted_ca_file, "CA certificate")
    if part in (None, 2) and tls.crl_file:
        revoked = _revocation_lists(tls.crl_file)
    return Contents(cert, key, trusted, revoked)


def _revocation_lists(path: str) -> bytes:
    """Read revocation lists from PEM, or from DER as etcd does. Certificates in the file are dropped, because
    OpenSSL would trust them.
    """
    content = read_file(path, "revocation list")
    blocks = pem_blocks(content, CRL) if b"-----BEGIN" in content else [base64.encodebytes(content)]
    if len(blocks) < content.count(b"-----BEGIN X509 CRL"):
        raise TlsFileError(f"the revocation list {path} is truncated")
    return b"".join(b"-----BEGIN X509 CRL-----\n%b\n-----END X509 CRL-----\n" % one.strip() for one in blocks)


def expiry_warnings(tls: ClientTls, contents: Contents, now: float) -> list[str]:
    files = (
        (f"the server certificate {tls.cert_file}", contents.cert, CERTIFICATE),
        (f"the CA certificate {tls.trusted_ca_file}", contents.trusted, CERTIFICATE),
        (f"the revocation list {tls.crl_file}", contents.revoked, CRL),
    )
    return [warning for file in files for warning in validity.warnings(*file, now)]


def server_context(tls: ClientTls, contents: Contents | None = None) -> ssl.SSLContext:
    """Build the SSL context from `contents`, or from the files if that is None. Raises TlsFileError."""
    contents = contents or read_files(tls)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION
    # A resumed session would skip the verification of the client's certificate.
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    context.set_alpn_protocols(list(ALPN))
    context.minimum_version = VERSIONS[tls.min_version]
    if tls.max_version:
        context.maximum_version = VERSIONS[tls.max_version]
    if tls.cipher_suites:
        chosen = [SUITES[suite] for suite in tls.cipher_suites if suite not in SUITES_ALWAYS]
        if chosen:
            context.set_ciphers(":".join(chosen))
        else:
            context.minimum_version = ssl.TLSVersion.TLSv1_3
    load_identity(context, tls.cert_file, tls.key_file, (contents.cert, contents.key))
    if tls.asks_for_certificates:
        context.verify_mode = ssl.CERT_REQUIRED
        # As in Go, every trusted certificate ends a chain, not only a self-signed one.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if tls.trusted_ca_file:
            load_authorities(context, tls.trusted_ca_file, contents.trusted)
        else:
            context.load_default_certs(ssl.Purpose.CLIENT_AUTH)
        if tls.crl_file:
            _load_revoked(context, tls.crl_file, contents.revoked)
    return context


def _load_revoked(context: ssl.SSLContext, path: str, content: bytes) -> None:
    try:
        with source(path, "revocation list", content) as readable:
            context.load_verify_locations(readable)
    except ssl.SSLError as error:
        raise TlsFileError(f"{path} contains no valid revocation list") from error
    context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF


def names_in(certificate: dict[str, object] | None) -> list[str]:
    """The hosts and addresses that a client's certificate is for."""
    alternatives = (certificate or {}).get("subjectAltName", ())
    assert isinstance(alternatives, tuple), "as `ssl` has it"
    return [name for kind, name in alternatives if kind in ("DNS", "IP Address")]


def common_name_in(certificate: Any) -> str:
    """The common name, or an empty string. Of several the last one counts, as in Go. A name with a zero byte
    is reserved for etcray's own actors, and counts as none."""
    names = [
        value
        for fields in (certificate or {}).get("subject", ())
        for field, value in fields
        if field == "commonName"
    ]
    return names[-1] if names and "\0" not in names[-1] else ""


def is_named(host: str, names: list[str]) -> bool:
    """Whether one of the names matches this host; `*.example` matches exactly one more label."""
    host = host.lower().rstrip(".")
    for name in names:
        name = name.lower().rstrip(".")
        if name == host or (name.startswith("*.") and name[1:] == host[host.find(".") :] and "." in host):
            return True
    return False
