"""Loads certificates and keys into Python's `ssl`, with errors that name the file."""

from __future__ import annotations

import logging
import os
import ssl
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import IO, Final

Stamp = tuple[int, ...]
"""Changes when a file is written, replaced, or given other permissions."""

IN_MEMORY: Final = "/dev/shm"

_MISSING: Final[Stamp] = ()

logger = logging.getLogger(__name__)


class TlsFileError(OSError, ValueError):
    """A TLS file is unusable. The message says which one, and why."""


class Renewed:
    """A client's SSL context, rebuilt when one of its files changes. Thread-safe.

    A renewal writes two files, one after the other. Until they match, the previous context stays in use."""

    def __init__(self, paths: Sequence[str], make: Callable[[], ssl.SSLContext]) -> None:
        """Raises TlsFileError, as `make` does."""
        self._paths = [path for path in paths if path]
        self._make = make
        self._lock = threading.RLock()  # a signal handler may open a connection
        self._stamps = stamps_of(self._paths)
        self._context = make()

    def context(self) -> ssl.SSLContext:
        with self._lock:
            stamps = stamps_of(self._paths)
            if stamps != self._stamps:
                self._stamps = stamps
                try:
                    self._context = self._make()
                except TlsFileError as error:
                    logger.warning("%s; still using the previous TLS files", error)
            return self._context


def stamps_of(paths: Sequence[str]) -> list[Stamp]:
    return [_stamp(path) for path in paths]


def _stamp(path: str) -> Stamp:
    try:
        found = os.stat(path)
    except OSError:
        return _MISSING
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def read_file(path: str, what: str) -> bytes:
    """Raises TlsFileError."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise TlsFileError(f"cannot read the {what} {path}: {error.strerror}") from error


def check_readable(path: str, what: str) -> None:
    """Raises TlsFileError."""
    read_file(path, what)


@contextmanager
def source(path: str, what: str, content: bytes | None) -> Iterator[str]:
    """A path from which `ssl` can read `content`, or the file if that is None. Raises TlsFileError.

    `ssl` loads keys and revocation lists from paths only, and cannot report errors about a pipe."""
    if content is None:
        check_readable(path, what)
    try:
        if content is None:
            yield path
        else:
            with _unnamed_file(content) as file:
                yield f"/proc/self/fd/{file.fileno()}"
    except (ssl.SSLError, TlsFileError):
        raise
    except OSError as error:
        raise TlsFileError(f"cannot load the {what} {path}: {error.strerror}") from error


def _unnamed_file(content: bytes) -> IO[bytes]:
    """An unnamed temporary file, in memory if possible because it may hold a key. The caller closes it."""

    def written(directory: str | None) -> IO[bytes]:
        with ExitStack() as on_error:
            file = on_error.enter_context(tempfile.TemporaryFile(dir=directory))
            file.write(content)
            file.flush()
            on_error.pop_all()
        return file

    try:
        return written(IN_MEMORY)
    except OSError:
        return written(None)


def load_identity(
    context: ssl.SSLContext,
    certificate: str,
    key: str,
    contents: tuple[bytes | None, bytes | None] = (None, None),
) -> None:
    """Load our certificate chain and key, from `contents` if given. Raises TlsFileError."""
    try:
        with source(certificate, "certificate", contents[0]) as chain, source(key, "key", contents[1]) as own:
            context.load_cert_chain(chain, own, password=bytes)  # or OpenSSL would prompt for one
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise TlsFileError(f"the key {key} does not match the certificate {certificate}") from error
        if error.reason in ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK"):
            weak = f"the certificate {certificate} is too weak for OpenSSL ({error.reason})"
            raise TlsFileError(f"{weak}: use RSA keys of at least 2048 bits, and SHA-256") from error
        raise TlsFileError(
            f"{certificate} and {key} are not a certificate and its key in PEM, without a password"
        ) from error


def load_authorities(context: ssl.SSLContext, path: str, content: bytes | None = None) -> None:
    """Load trusted certificates, from `content` if given. Raises TlsFileError."""
    before = context.cert_store_stats()["x509"]
    try:
        with source(path, "CA certificate", content) as readable:
            context.load_verify_locations(readable)
    except ssl.SSLError as error:
        raise TlsFileError(f"{path} contains no valid PEM certificate") from error
    if context.cert_store_stats()["x509"] == before:
        raise TlsFileError(f"{path} contains no PEM certificate")
