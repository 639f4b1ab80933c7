"""JSON Web Tokens (JWT), accepted by etcd's rules.

Four claims count: `username`, `revision`, and the optional `exp` and `nbf`. All others, and all header fields
but `alg`, are ignored. PyJWT is used for keys and signatures only, because its `decode` also validates claims
that etcd ignores.

`revision` is the auth revision when the token was issued. The state machine rejects the token after any later
change of users or roles.
"""

from __future__ import annotations

import math
import re
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from pathlib import Path
from typing import Any, Final

import msgspec

from etcray.errors import OptionsError

TTL_SECONDS: Final = 300
"""The default of `ttl`."""
METHODS: Final = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA", "HS256", "HS384", "HS512"),
)
_REVISION_MAX: Final = (1 << 63) - 1
_OPTIONS: Final = ("sign-method", "pub-key", "priv-key", "ttl")
_FORM: Final = "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE[,ttl=10m]"
_TOKEN: Final = re.compile(r"([\w-]+)\.([\w-]+)\.([\w-]+)", re.ASCII)
_UNIT_SECONDS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "\u00b5s": 1e-6,
    "\u03bcs": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
    "w": 604_800,  # not in Go
}
_DURATION_PART: Final = rf"(\d{{1,20}}(?:\.\d*)?|\.\d+)({'|'.join(_UNIT_SECONDS)})"


class _Header(msgspec.Struct):
    alg: str


class _Claims(msgspec.Struct):
    """The claims of a JWT. As in etcd, a time of 0 is the same as none."""

    username: str
    revision: float
    exp: float = 0
    nbf: float = 0


def web_tokens(setting: str) -> JsonWebTokens | None:
    """The provider for `--auth-token`; None for simple tokens. Raises OptionsError."""
    kind = setting.partition(",")[0]
    if kind == "jwt":
        return JsonWebTokens(setting)
    if kind != "simple":
        raise OptionsError(f"--auth-token must be simple or {_FORM}, not {setting!r}")
    _options(setting)
    return None


def ignored_options(setting: str) -> list[str]:
    """The options of a valid `--auth-token` that have no effect. etcd starts with them, too."""
    known = _OPTIONS if setting.startswith("jwt") else ()
    return [name for name in _options(setting) if name not in known]


class JsonWebTokens:
    """Issues and verifies tokens as `--auth-token jwt,...` specifies."""

    def __init__(self, setting: str) -> None:
        """Raises OptionsError."""
        options = _options(setting)
        self._method = options.get("sign-method", "")
        if self._method not in METHODS:
            raise OptionsError(f"--auth-token: sign-method must be one of {', '.join(METHODS)}: {_FORM}")
        self._ttl_seconds = _parse_ttl(options["ttl"]) if options.get("ttl") else TTL_SECONDS
        self._algorithm = _library().get_algorithm_by_name(self._method)
        private, public = options.get("priv-key", ""), options.get("pub-key", "")
        self._private: Any = None
        """The private key; None if this gateway only verifies tokens."""
        self._public: Any = None
        if self._method.startswith("HS"):
            self._private = self._public = _content(private)  # any bytes, as in etcd
            if not self._private:
                raise OptionsError(f"--auth-token: {self._method} needs a priv-key that is not empty")
            return
        if not (private or public):
            raise OptionsError(f"--auth-token: {self._method} needs pub-key or priv-key: {_FORM}")
        if public:
            self._public = _public_half(self._load_key(public))
        if private:
            self._private = self._load_key(private)
            if not hasattr(self._private, "sign"):
                raise OptionsError(f"--auth-token: priv-key {private} is not a private key")
            if public and self._public != self._private.public_key():
                raise OptionsError(f"--auth-token: pub-key {public} does not match priv-key {private}")
            self._public = self._private.public_key()

    def _load_key(self, path: str) -> Any:
        """A private key, a public key, or the public key of a certificate. Raises OptionsError."""
        from cryptography import x509
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

        content = _content(path)
        try:
            if content.partition(b"-----BEGIN ")[2].startswith(b"CERTIFICATE-----"):
                key = x509.load_pem_x509_certificate(content).public_key()
                content = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
            return self._algorithm.prepare_key(content)
        except (ValueError, TypeError, UnsupportedAlgorithm, _library().PyJWTError) as error:
            raise OptionsError(f"--auth-token: {path} is not a key for {self._method}: {error}") from error

    def make(self, user: str, auth_revision: int) -> str | None:
        """Return a signed token, or None if there is no private key."""
        if self._private is None:
            return None
        header = {"alg": self._method, "typ": "JWT"}
        claims = {"username": user, "revision": auth_revision, "exp": int(time.time() + self._ttl_seconds)}
        signed = b".".join(_encode(msgspec.json.encode(part)) for part in (header, claims))
        return (signed + b"." + _encode(self._algorithm.sign(signed, self._private))).decode()

    def read(self, token: str) -> tuple[str, int, float] | None:
        """The user, the auth revision, and the seconds until it expires. None if it is not valid now."""
        parts = _TOKEN.fullmatch(token)
        if parts is None:
            return None
        try:
            if not self._is_signed(token[: parts.end(2)].encode(), _decode(parts[3])):
                return None
            header = msgspec.json.decode(_decode(parts[1]), type=_Header)
            claims = msgspec.json.decode(_decode(parts[2]), type=_Claims)
        except (ValueError, RecursionError, msgspec.DecodeError):
            return None
        now, ends_at = time.time(), claims.exp or math.inf
        if header.alg != self._method or claims.revision < 1 or not int(claims.nbf) <= now < ends_at:
            return None
        return claims.username, min(int(claims.revision), _REVISION_MAX), ends_at - now

    def _is_signed(self, signed: bytes, signature: bytes) -> bool:
        if not self._method.startswith("PS"):
            return bool(self._algorithm.verify(signed, self._public, signature))
        from cryptography.exceptions import InvalidSignature
        from cryptography.hazmat.primitives.asymmetric.padding import MGF1, PSS

        digest = self._algorithm.hash_alg()
        try:  # etcd accepts a salt of any length, PyJWT of one only
            self._public.verify(signature, signed, PSS(MGF1(digest), PSS.AUTO), digest)
        except InvalidSignature:
            return False
        return True


def _encode(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")


def _decode(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


def _public_half(key: Any) -> Any:
    return key.public_key() if hasattr(key, "sign") else key


def _options(setting: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for part in setting.split(",")[1:]:
        name, equals, value = part.partition("=")
        if not equals:
            raise OptionsError(f"--auth-token: {part!r} is not of the form NAME=VALUE: {_FORM}")
        if name in options:
            raise OptionsError(f"--auth-token: {name} is given twice")
        options[name] = value
    return options


def _parse_ttl(text: str) -> float:
    """Parse a Go duration. Raises OptionsError."""
    duration = text.strip().lower()
    if re.fullmatch(rf"\+?(?:{_DURATION_PART})+", duration):
        seconds = sum(float(n) * _UNIT_SECONDS[unit] for n, unit in re.findall(_DURATION_PART, duration))
        if seconds > 0:
            return seconds
    raise OptionsError(f"--auth-token: ttl must be a duration above 0, such as 90s or 1h30m, not {text!r}")


def _library() -> Any:
    try:
        import cryptography  # noqa: F401
        import jwt
    except ImportError as error:
        raise OptionsError("--auth-token jwt needs the extra `jwt`: pip install 'etcray[jwt]'") from error
    return jwt


def _content(path: str) -> bytes:
    try:
        return Path(path).read_bytes() if path else b""
    except OSError as error:
        raise OptionsError(f"--auth-token: {path}: {error.strerror}") from error
