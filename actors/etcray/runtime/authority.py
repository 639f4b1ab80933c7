"""The cluster's own certificate authority: a certificate and its key, created once.

Actors present it to each other on a network, and it issues the certificates of `--auto-tls`. `cryptography`
is imported on use, because most clusters have no TLS.
"""

from __future__ import annotations

import ipaddress
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from etcray.protocol.spec import Authority
from etcray.support.tls_files import TlsFileError

VALIDITY: Final = timedelta(days=36_500)
CLOCK_SKEW: Final = timedelta(hours=1)
"""New certificates are backdated by this much, for machines whose clocks are behind."""


def found(name: str) -> Authority:
    """A new authority for the cluster of that name. Raises TlsFileError."""
    return Authority(*_create(name, None, ""))


def issue(authority: Authority, names: str, cert: Path, key: Path) -> None:
    """Write a machine's certificate and a new key file. `names` is like `DNS:localhost,IP:127.0.0.1`. The
    authority's certificate follows in the file, so clients can use it as their CA file. Raises OSError."""
    certificate, private_key = _create("", authority, names)
    with open(key, "x", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
        file.write(private_key)
    cert.write_text(certificate + authority.cert)


def _create(common_name: str, issuer: Authority | None, names: str) -> tuple[str, str]:
    """A certificate and its key in PEM. Without an issuer it is a self-signed authority."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key, now, is_ca = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), issuer is None
    try:
        subject = x509.Name.from_rfc4514_string(f"CN={common_name},O=etcray" if is_ca else "O=etcray")
        # Digital signatures; for an authority also certificates and revocation lists.
        usage = x509.KeyUsage(True, False, False, False, False, is_ca, is_ca, False, False)
        builder = (
            x509.CertificateBuilder(subject_name=subject, public_key=key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - CLOCK_SKEW)
            .not_valid_after(now + VALIDITY)
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        )
        signer: Any = key
        if issuer is not None:
            subject = x509.load_pem_x509_certificate(issuer.cert.encode()).subject
            signer = serialization.load_pem_private_key(issuer.key.encode(), None)
            hosts = [
                x509.IPAddress(ipaddress.ip_address(host)) if kind == "IP" else x509.DNSName(host)
                for kind, _, host in (name.partition(":") for name in names.split(","))
            ]
            key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
            builder = builder.add_extension(key_id, critical=False)
        certificate = builder.issuer_name(subject).sign(signer, hashes.SHA256())
    except ValueError as error:
        raise TlsFileError(f"cannot create a certificate: {error}") from error
    pem, pkcs8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    private_key = key.private_bytes(pem, pkcs8, serialization.NoEncryption())
    return certificate.public_bytes(pem).decode(), private_key.decode()
