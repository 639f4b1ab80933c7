"""The client's TLS: trusted certificates, the client certificate, and readable error messages."""

from __future__ import annotations

import ssl
import threading
from typing import Final, NamedTuple

from etcray.client.core.sockets import host_and_port, is_secure
from etcray.client.errors import Reach
from etcray.support.tls_files import Renewed, TlsFileError, check_readable, load_authorities, load_identity

BEGIN: Final = "-----BEGIN CERTIFICATE-----"
WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
"""Raised by a non-blocking socket that is not ready, with or without TLS."""


class TlsOptions(NamedTuple):
    """Paths of PEM files, or None. `server_cert` may also be the certificate's text."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure_skip_tls_verify: bool = False
    server_cert: str | None = None

    @property
    def is_wanted(self) -> bool:
        """Whether any option is set. Endpoints without a scheme then use TLS, as with etcdctl."""
        return any(self)

    @property
    def paths(self) -> list[str]:
        given = self.ca, self.cert, self.key, self.server_cert
        return [path for path in given if path and not path.startswith(BEGIN)]


class Tls:
    """The TLS contexts for one set of options. Changed files are reloaded for new connections."""

    def __init__(self, options: TlsOptions) -> None:
        self._options = options
        self._lock = threading.RLock()  # a signal handler may create a client
        self._contexts: dict[str, Renewed] = {}
        """The contexts, by ALPN protocol."""

    def check(self) -> None:
        """Raises TlsFileError, a ValueError, for an unusable file."""
        if self._options.is_wanted:
            self._renewed("h2")

    def context(self, endpoint: str, protocol: str = "h2") -> ssl.SSLContext | None:
        """The context for an endpoint; None if it does not use TLS. Raises TlsFileError, an OSError."""
        return self._renewed(protocol).context() if is_secure(endpoint) else None

    def _renewed(self, protocol: str) -> Renewed:
        with self._lock:
            if protocol not in self._contexts:
                options = self._options
                self._contexts[protocol] = Renewed(options.paths, lambda: _make(options, protocol))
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
        context.check_hostname = False  # a pinned certificate identifies the server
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
    """The leaf certificate of a chain. Raises TlsFileError."""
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
    """The name that the server's certificate must have."""
    return host_and_port(endpoint)[0]


PERMANENT_PREFIX: Final = "TLS: "
"""The prefix of errors that a retry cannot fix. Gateways use it too."""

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
"""Messages by the suffix of OpenSSL's reason code."""


def explain(error: BaseException) -> str:
    """A readable message for a connection error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = "; if it is the right server, pass its CA certificate as ca (--cacert)"
        is_unknown = "self-signed" in error.verify_message or "issuer" in error.verify_message
        return (
            f"{PERMANENT_PREFIX}the server's certificate cannot be verified: "
            f"{error.verify_message}{advice * is_unknown}"
        )
    reason = getattr(error, "reason", None) or ""
    for name, sentence in _REASONS.items():
        if reason.endswith(name):
            return PERMANENT_PREFIX + sentence
    return f"{PERMANENT_PREFIX}{error}" if isinstance(error, TlsFileError) else str(error)


def reach_after(reason: str) -> Reach:
    """The `Reach` of a call that could not connect for this reason."""
    return Reach.MISCONFIGURED if reason.startswith(PERMANENT_PREFIX) else Reach.NOT_RECEIVED
