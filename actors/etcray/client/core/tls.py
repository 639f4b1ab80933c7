"""How a client speaks TLS: whom it believes, what it shows, and what went wrong in one sentence."""

from __future__ import annotations

import ssl
import threading
from typing import Final, NamedTuple

from etcray.client.core.sockets import host_and_port, is_secure
from etcray.client.errors import Reach
from etcray.support.tls_files import Renewed, TlsFileError, check_readable, load_authorities, load_identity

BEGIN: Final = "-----BEGIN CERTIFICATE-----"
NOT_NOW: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
"""Of a socket that does not wait, with TLS or without."""


class TlsOptions(NamedTuple):
    """Paths of files in PEM, and None for what is left out. `server_cert` may be the certificate itself."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure_skip_tls_verify: bool = False
    server_cert: str | None = None

    @property
    def is_wanted(self) -> bool:
        """Endpoints without a scheme speak TLS then, as with etcdctl."""
        return any(self)


class Tls:
    """That of one client. Files are read anew for new connections once they have changed."""

    def __init__(self, options: TlsOptions) -> None:
        self._options = options
        self._lock = threading.Lock()
        self._contexts: dict[str, Renewed] = {}
        """By what is spoken inside."""

    def check(self) -> None:
        """Raises TlsFileError, a ValueError, if a file is of no use."""
        if self._options.is_wanted:
            self._renewed("h2")

    def context(self, endpoint: str, protocol: str = "h2") -> ssl.SSLContext | None:
        """None: no TLS there. Raises TlsFileError, an OSError."""
        return self._renewed(protocol).context() if is_secure(endpoint) else None

    def _renewed(self, protocol: str) -> Renewed:
        with self._lock:
            if protocol not in self._contexts:
                options = self._options
                paths = [options.ca, options.cert, options.key, options.server_cert]
                self._contexts[protocol] = Renewed(
                    [path for path in paths if path and not path.startswith(BEGIN)],
                    lambda: _make(options, protocol),
                )
            return self._contexts[protocol]


def _make(options: TlsOptions, protocol: str) -> ssl.SSLContext:
    """Raises TlsFileError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols([protocol])
    # A certificate that is trusted itself needs no authority above it.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if options.insecure_skip_tls_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif options.server_cert:
        context.check_hostname = False  # nobody else has the key of this very certificate
        context.load_verify_locations(cadata=_first_certificate(options.server_cert))
    elif options.ca:
        load_authorities(context, options.ca)
    else:
        context.load_default_certs()
    if options.cert or options.key:
        if not (options.cert and options.key):
            raise TlsFileError("pass both cert and key, or neither")
        load_identity(context, options.cert, options.key)
    return context


def _first_certificate(path: str) -> str:
    """Without those of authorities behind it. Raises TlsFileError."""
    text = path
    if not text.startswith(BEGIN):
        check_readable(path, "certificate")
        with open(path, encoding="latin-1") as file:
            text = file.read()
    _, begin, rest = text.partition(BEGIN)
    body, end, _ = rest.partition("-----END CERTIFICATE-----")
    if not end:
        raise TlsFileError(f"{path} contains no PEM certificate")
    return begin + body + end


def server_name(endpoint: str) -> str:
    """For whom its certificate has to be."""
    return host_and_port(endpoint)[0]


LASTING: Final = "TLS: "
"""So begins what will not be better in a moment. Gateways write it, too."""

_REASONS: Final = {
    "CERTIFICATE_EXPIRED": "the server rejected the client certificate: it has expired",
    "CERTIFICATE_REVOKED": "the server rejected the client certificate: it was revoked",
    "UNKNOWN_CA": "the server rejected the client certificate: unknown CA",
    "BAD_CERTIFICATE": "the server rejected the client certificate",
    "UNSUPPORTED_CERTIFICATE": (
        "the server rejected the client certificate: it is not valid for client authentication"
    ),
    "CERTIFICATE_UNKNOWN": "the server rejected the client certificate",
    "CERTIFICATE_REQUIRED": "the server requires a client certificate: pass cert and key",
    "HANDSHAKE_FAILURE": (
        "the server requires a client certificate (pass cert and key), or another cipher suite"
    ),
    "PROTOCOL_VERSION": "the server supports none of the client's TLS versions",
    "UNSUPPORTED_PROTOCOL": "the server supports none of the client's TLS versions",
    "WRONG_VERSION_NUMBER": "the server does not use TLS: use http://",
    "HTTP_REQUEST": "the server does not use TLS: use http://",
    "PACKET_LENGTH_TOO_LONG": "the server does not use TLS: use http://",
    "RECORD_LAYER_FAILURE": "the server does not use TLS: use http://",
}
"""By how OpenSSL calls what went wrong, without what stands before it."""


def explain(error: BaseException) -> str:
    """What ended a connection, or kept it from beginning."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = "; if it is the right server, pass its CA certificate as ca (--cacert)"
        is_unknown = "self-signed" in error.verify_message or "issuer" in error.verify_message
        return (
            f"{LASTING}the server's certificate cannot be verified: "
            f"{error.verify_message}{advice * is_unknown}"
        )
    reason = getattr(error, "reason", None) or ""
    for name, sentence in _REASONS.items():
        if reason.endswith(name):
            return LASTING + sentence
    return f"{LASTING}{error}" if isinstance(error, TlsFileError) else str(error)


def reach_after(reason: str) -> Reach:
    """Of a call for which there was no connection."""
    return Reach.NEVER if reason.startswith(LASTING) else Reach.NOBODY
