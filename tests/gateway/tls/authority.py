"""Certificates for tests, made by openssl."""

from __future__ import annotations

import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

HERE = "DNS:localhost,IP:127.0.0.1"
IS_CA = "basicConstraints=critical,CA:TRUE"


class Identity(NamedTuple):
    """A certificate and its key."""

    cert: str
    key: str


def openssl(*arguments: str | Path) -> None:
    """Raises CalledProcessError, with its output. Skips the test if there is no openssl."""
    if shutil.which("openssl") is None:
        pytest.skip("no openssl on PATH")
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True)


def joined(target: Path, *files: str | Path) -> str:
    """Concatenate PEM files."""
    target.write_bytes(b"".join(Path(file).read_bytes() for file in files))
    return str(target)


class Authority:
    """Issues and revokes certificates."""

    def __init__(
        self, folder: Path, name: str = "ca", parent: Authority | None = None, extensions: str = IS_CA
    ) -> None:
        """With a `parent` in the same folder it is an intermediate CA, with these `extensions`."""
        folder.mkdir(exist_ok=True)
        self._folder = folder
        self.name = name
        self.cert, self._key = folder / f"{name}.pem", folder / f"{name}.key"
        if parent is None:
            subject = ("-subj", f"/CN={name}", "-addext", IS_CA)
            openssl("req", "-x509", *_new_key(self._key), "-out", self.cert, "-days", "2", *subject)
        else:
            parent.issue(name, extensions=extensions)
        (folder / f"{name}.index").touch()
        (folder / f"{name}.crlnumber").write_text("01\n")
        self._settings = folder / f"{name}.cnf"
        self._settings.write_text(
            f"[ca]\ndefault_ca=own\n[own]\ndatabase={folder}/{name}.index\ncrlnumber={folder}/{name}.crlnumber\n"
            "default_md=sha256\ndefault_crl_days=2\n"
        )

    def issue(
        self, name: str, names: str = HERE, days: int = 2, extensions: str = "", rsa_bits: int = 0
    ) -> Identity:
        """`days` below 0: it has expired. `names` and `extensions` in openssl's syntax."""
        cert, key, request = (self._folder / f"{name}.{kind}" for kind in ("pem", "key", "csr"))
        openssl("req", *_new_key(key, rsa_bits), "-out", request, "-subj", f"/CN={name}")
        file = self._folder / f"{name}.ext"
        usual = f"subjectAltName={names}" if names else "basicConstraints=CA:FALSE"
        file.write_text(f"{usual}\n{extensions}\n")
        ca = ("-CA", self.cert, "-CAkey", self._key, "-CAcreateserial", "-extfile", file)
        openssl("x509", "-req", "-in", request, *ca, "-out", cert, *_validity(days))
        return Identity(str(cert), str(key))

    def revoke(self, *identities: Identity, form: str = "PEM", is_expired: bool = False) -> str:
        """The list of all that were revoked so far."""
        ca = ("ca", "-config", self._settings, "-cert", self.cert, "-keyfile", self._key)
        for identity in identities:
            openssl(*ca, "-revoke", identity.cert)
        revoked = self._folder / f"{self.name}.crl"
        past = ("-crl_lastupdate", "20200101000000Z", "-crl_nextupdate", "20200102000000Z")
        openssl(*ca, "-gencrl", *(past if is_expired else ()), "-out", revoked)
        if form == "DER":
            openssl("crl", "-in", revoked, "-outform", "DER", "-out", revoked)
        return str(revoked)


def self_signed(folder: Path, name: str) -> Identity:
    cert, key = folder / f"{name}.pem", folder / f"{name}.key"
    subject = ("-subj", f"/CN={name}", "-addext", f"subjectAltName={HERE}")
    openssl("req", "-x509", *_new_key(key), "-out", cert, "-days", "2", *subject)
    return Identity(str(cert), str(key))


def _validity(days: int) -> tuple[str, ...]:
    """Newer versions of OpenSSL refuse an end before the start, and older ones cannot set the start."""
    if days < 0 and b"-not_before" in subprocess.check_output(
        ["openssl", "x509", "-help"], stderr=subprocess.STDOUT
    ):
        end = datetime.now(UTC) + timedelta(days)
        return "-not_before", "20200101000000Z", "-not_after", f"{end:%Y%m%d%H%M%SZ}"
    return "-days", str(days)


def _new_key(path: Path, rsa_bits: int = 0) -> tuple[str | Path, ...]:
    kind = (f"rsa:{rsa_bits}",) if rsa_bits else ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")
    return ("-newkey", *kind, "-nodes", "-keyout", path)
