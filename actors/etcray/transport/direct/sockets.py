"""Opens listening sockets, and dials members.

On its own host a member is reached by a Unix socket in a private directory: that of the run records, or a
temporary one if that path is too long. The socket's name is derived from the member and its data directory,
so a restarted process takes over the same name.
"""

from __future__ import annotations

import errno
import hashlib
import os
import socket
import stat
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from etcray.protocol.methods import Kind
from etcray.protocol.spec import endpoint_of
from etcray.runtime import run_file
from etcray.transport.addresses import StreamAddress
from etcray.transport.direct.frames import Frame, FrameDecoder, FrameError, header
from etcray.transport.direct.handshake import (
    NONCE_BYTES,
    Claim,
    Credentials,
    HandshakeError,
    check_welcome,
    prove,
)
from etcray.transport.direct.tls import TlsSocket, Wire
from etcray.transport.link import NEVER_REACHED, MemberUnreachableError
from etcray_storage.errors import DataDirectoryError, ListenError
from etcray_storage.protocol.limits import GATEWAYS_MAX, STREAM_CONNECT_SECONDS, STREAM_HANDSHAKE_BYTES_MAX
from etcray_storage.protocol.types import MemberId

UNIX_PATH_BYTES_MAX: Final = 107
"""The kernel's limit, without the terminating NUL."""

SEND_BUFFER_BYTES: Final = 512 * 1024
"""Large enough to send an ordinary frame in one piece. The kernel may grant less."""

TCP_LOST_MILLISECONDS: Final = 2_000
"""The kernel closes a connection after this long without an acknowledgement, so that the caller dials
again.
"""

DIAL_FAILURE_SECONDS: Final = 10.0
"""How long the last failed attempt is reported."""


def socket_path(member: MemberId, data_directory: str) -> Path:
    """Return the path of a member's Unix socket, and create its directory. Raises DataDirectoryError if no
    directory is usable.
    """
    digest = hashlib.sha256(f"{member:x} {data_directory}".encode()).hexdigest()
    name = f"{digest[:20]}.sock"
    chosen = run_file.run_directory().absolute() / "streams"
    if len(os.fsencode(chosen / name)) > UNIX_PATH_BYTES_MAX:
        chosen = Path(tempfile.gettempdir()) / f"etcray-{os.getuid()}"
    path = chosen / name
    if len(os.fsencode(path)) > UNIX_PATH_BYTES_MAX:
        raise DataDirectoryError(f"{path} is too long for a socket: set ETCRAY_RUN_DIR to a shorter path")
    _make_private(chosen)
    return path


def _make_private(directory: Path) -> None:
    """Create the directory, and check its owner: in a shared parent, another user may have created it
    first.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        found = directory.stat(follow_symlinks=False)
    except OSError as error:
        raise DataDirectoryError(f"cannot create {directory}: {error}. Set ETCRAY_RUN_DIR") from error
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid():
        raise DataDirectoryError(f"{directory} is not a directory that this user owns: set ETCRAY_RUN_DIR")
    if found.st_mode & 0o077:
        directory.chmod(0o700)


def listen_unix(path: Path) -> socket.socket:
    """Listen at the path, replacing any existing socket. Raises OSError or DataDirectoryError."""
    _make_private(path.parent)
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.bind(str(path))
        listener.listen(GATEWAYS_MAX)  # all of them dial a member that has restarted
    except BaseException:
        listener.close()
        raise
    return listener


def listen_tcp(host: str, ports: tuple[int, int] | None = None) -> socket.socket:
    """Listen on the first free port of the range, or on one that the system chooses. Raises ListenError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    first, last = ports or (0, 0)
    for port in range(first, last + 1):
        try:
            return socket.create_server((host, port), family=family, backlog=64)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise ListenError(f"cannot listen on {endpoint_of(host, port)}: {error.strerror}") from error
    raise ListenError(
        f"ports {first}-{last} of {host} are all in use: --transport-ports needs one for each member there"
    )


class DialFailure:
    """The reason why a member on another host was recently unreachable, for `etcray status`."""

    def __init__(self) -> None:
        self._text = ""
        self._until = 0.0
        self._reached = ("", 0)
        """The host and the port that were last reached."""

    def note(self, address: StreamAddress, error: BaseException | None) -> None:
        """Record the result of an attempt to dial."""
        if error is None:
            self._reached = address.host, address.port
        if error is None or is_here(address) or not address.port:
            self._text = ""
            return
        cause = error.__cause__ or error
        why = os.strerror(cause.errno) if isinstance(cause, ConnectionError) and cause.errno else str(cause)
        mark = "" if self._reached == (address.host, address.port) else NEVER_REACHED
        self._text = f"{endpoint_of(address.host, address.port)} ({why or 'timed out'}){mark}"
        self._until = time.monotonic() + DIAL_FAILURE_SECONDS

    def __str__(self) -> str:
        return self._text if time.monotonic() < self._until else ""


def is_here(address: StreamAddress) -> bool:
    """Whether the member is reached by its Unix socket."""
    return address.hostname == socket.gethostname() and Path(address.unix_path).exists()


def prepare(connection: socket.socket) -> None:
    """Set the socket options that both ends of a connection need."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
    if connection.family != socket.AF_UNIX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_LOST_MILLISECONDS)


def dial(
    address: StreamAddress,
    credentials: Credentials,
    member: MemberId,
    role: str,
    seconds: float = STREAM_CONNECT_SECONDS,
) -> Wire:
    """Connect to a member and complete the handshake. Returns a blocking connection, or raises
    MemberUnreachableError within `seconds`.
    """
    deadline = time.monotonic() + seconds
    connection: Wire | None = None
    try:
        if is_here(address):
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.settimeout(seconds)
            connection.connect(address.unix_path)
        elif address.port:
            connection = socket.create_connection((address.host, address.port), timeout=seconds)
        else:
            raise MemberUnreachableError(
                f"{address.unix_path} does not exist, and the member has no TCP address"
            )
        prepare(connection)
        connection = secured(connection, credentials, listens=False)
        if isinstance(connection, TlsSocket):
            connection.shake(deadline - time.monotonic())
        claim = Claim(credentials.cluster, member, role, os.urandom(NONCE_BYTES))
        challenged = read_frame(connection, Kind.CHALLENGE, deadline)
        proof = prove(credentials, challenged, claim)
        connection.sendall(header(Kind.PROOF, 0, len(proof)) + proof)
        check_welcome(credentials, challenged, claim, read_frame(connection, Kind.WELCOME, deadline))
        connection.settimeout(None)
    except (OSError, FrameError, HandshakeError) as error:
        if connection is not None:
            connection.close()
        raise MemberUnreachableError(f"member {member:x}: {error or type(error).__name__}") from error
    return connection


def secured(connection: socket.socket, credentials: Credentials, *, listens: bool) -> Wire:
    """Wrap a TCP connection in TLS if the cluster uses it. The caller still has to call `shake`."""
    if connection.family == socket.AF_UNIX or credentials.authority is None:
        return connection
    return TlsSocket(connection, credentials.authority, listens=listens)


def read_frame(connection: Wire, kind: Kind, deadline: float) -> bytes:
    """Read one handshake frame and return its payload. No other frame may follow it unasked. Raises OSError
    or FrameError.
    """
    decoder = FrameDecoder(STREAM_HANDSHAKE_BYTES_MAX)
    frames: list[Frame] = []
    while not frames:
        connection.settimeout(max(0.001, deadline - time.monotonic()))
        data = connection.recv(STREAM_HANDSHAKE_BYTES_MAX)
        if not data:
            raise ConnectionResetError("the connection was closed")
        frames = decoder.feed(data)
    if len(frames) > 1 or frames[0].kind != kind or not decoder.is_empty:
        raise FrameError(f"unexpected frame type {frames[0].kind} instead of {kind}")
    return frames[0].payload
