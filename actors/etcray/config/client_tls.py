"""The options for TLS with clients, by the names of etcd's flags."""

from __future__ import annotations

import dataclasses
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from etcray.config.option_table import ClientTlsOptions
from etcray.errors import OptionsError
from etcray.gateway.tls.context import (
    SUITES,
    SUITES_ALWAYS,
    VERSIONS,
    expiry_warnings,
    read_files,
    server_context,
)
from etcray.protocol.spec import Authority, ClientTls, ClusterSpec
from etcray.protocol.status import ClusterStatus
from etcray.runtime import authority
from etcray.support.quantities import OFF, with_fields
from etcray.support.spellings import as_text, split_items
from etcray.support.tls_files import TlsFileError

MADE: Final = (".tls/cert.pem", ".tls/key.pem")
"""The certificate and key that `--auto-tls` generates on each machine, relative to the cluster's directory.
No member can be named `.tls`."""


HANDSHAKE_FLAGS: Final = ("--tls-min-version", "--tls-max-version", "--cipher-suites")
"""These flags do not enable TLS: etcd's sample configuration sets them without a certificate."""
NOTHING_SAID: Final = ClientTlsOptions()


def chosen(stored: ClientTls | None, options: ClientTlsOptions, directory: Path) -> ClientTls | None:
    """The stored settings, updated by the options. Omitting a flag keeps TLS on. Raises OptionsError."""
    if options.cert_file == OFF:
        if not options.auto_tls:
            return None
        options = dataclasses.replace(options, cert_file=None, key_file=None)
    if stored is not None and stored.is_made and options.auto_tls is False:
        stored = None
    before = stored or ClientTls(cert_file="", key_file="")
    cert, key = options.cert_file, options.key_file
    is_made = not (cert or key) and (before.is_made if options.auto_tls is None else options.auto_tls)
    if is_made:
        cert, key = (str(directory / name) for name in MADE)
    elif not before.is_made:
        cert, key = cert or before.cert_file, key or before.key_file
    if key == OFF and cert:
        raise OptionsError("a certificate needs its --key-file; --cert-file off turns TLS off")
    if not (cert and key):
        if flags := [flag for flag in _given(options) if flag not in HANDSHAKE_FLAGS]:
            raise OptionsError(f"{', '.join(flags)}: TLS needs --cert-file and --key-file, or --auto-tls")
        return None
    tls = with_fields(
        before,
        cert_file=_absolute(cert),
        key_file=_absolute(key),
        is_made=is_made,
        trusted_ca_file=_absolute(options.trusted_ca_file),
        client_cert_auth=options.client_cert_auth,
        allowed_hostnames=_listed(options.client_cert_allowed_hostname),
        crl_file=_absolute(options.client_crl_file),
        min_version=options.tls_min_version or None,
        max_version=options.tls_max_version or None,
        cipher_suites=_listed(options.cipher_suites),
        client_cert_file=_absolute(options.client_cert_file),
        client_key_file=_absolute(options.client_key_file),
    )
    _check(tls)
    return tls


def _given(options: ClientTlsOptions) -> list[str]:
    values = dataclasses.asdict(options).items()
    return [f"--{name.replace('_', '-')}" for name, value in values if value and value != OFF]


def _check(tls: ClientTls) -> None:
    for flag, version in (("min", tls.min_version), ("max", tls.max_version)):
        if version and version not in VERSIONS:
            raise OptionsError(f"--tls-{flag}-version must be {' or '.join(VERSIONS)}, not {version!r}")
    if tls.max_version and tls.max_version < tls.min_version:
        raise OptionsError(
            f"--tls-max-version {tls.max_version} is below --tls-min-version {tls.min_version}"
        )
    for suite in tls.cipher_suites:
        if suite not in SUITES and suite not in SUITES_ALWAYS:
            raise OptionsError(f"--cipher-suites: {suite!r} is not one of {', '.join(SUITES)}")
    if not tls.asks_for_certificates:
        for flag, value in (
            ("client-crl-file", tls.crl_file),
            ("client-cert-allowed-hostname", tls.allowed_hostnames),
        ):
            if value:
                raise OptionsError(f"--{flag} needs --client-cert-auth or --trusted-ca-file")
    if bool(tls.client_cert_file) != bool(tls.client_key_file):
        raise OptionsError("--client-cert-file and --client-key-file must be given together")


def check_files(tls: ClientTls | None) -> None:
    """Raises OptionsError if the certificate files are unusable on this machine."""
    if tls is not None and not tls.is_made:
        try:
            server_context(tls)
        except TlsFileError as error:
            raise OptionsError(str(error)) from error


def _absolute(path: str | None) -> str | None:
    return os.path.abspath(os.path.expanduser(path)) if path and path != OFF else path or None


def _listed(said: str | Sequence[str] | None) -> tuple[str, ...] | None:
    return tuple(item for item in split_items(as_text(said, ",")) if item not in ("", OFF)) if said else None


def check_listen(listen: str | None, tls: ClientTls | None) -> None:
    """Raises OptionsError for an https:// address without TLS."""
    if tls is None and listen is not None and "https://" in listen:
        raise OptionsError(f"to listen at {listen}, give --cert-file and --key-file, or --auto-tls")


# --- derived settings -------------------------------------------------------------------------


def authority_for(spec: ClusterSpec) -> Authority | None:
    """The cluster's own CA, created when TLS is first enabled. Raises OptionsError."""
    if spec.client_tls is None or spec.authority is not None:
        return spec.authority
    try:
        return authority.found(spec.name)
    except TlsFileError as error:
        raise OptionsError(str(error)) from error


def notes(spec: ClusterSpec, options: ClientTlsOptions = NOTHING_SAID) -> Iterator[str]:
    """Warnings to print at the start."""
    tls = spec.client_tls
    if tls is None and (unused := [flag for flag in _given(options) if flag in HANDSHAKE_FLAGS]):
        yield f"warning: ignoring {', '.join(unused)}: TLS is off without --cert-file or --auto-tls"
    for address in spec.extra_addresses if tls is not None else ():
        if not address.is_secure and not address.is_metrics:
            yield f"warning: http://{address.endpoint} serves clients without TLS or client certificates"
    if tls is not None and not tls.is_made:
        try:
            warnings = expiry_warnings(tls, read_files(tls), time.time())
        except TlsFileError as error:
            warnings = [str(error)]
        yield from (f"warning: {warning}" for warning in warnings)


def files_for_own_clients(status: ClusterStatus) -> dict[str, Any]:
    """The TLS arguments of `Cluster.client`. The files exist on each machine with a gateway.

    Host names need no check if the cluster has its own CA, which signs only for its gateways, or if all
    gateways are on one machine, whose certificate is known."""
    tls = status.client_tls
    if tls is None:
        return {}
    files: dict[str, Any] = {}
    if status.authority:
        files["server_cert"] = status.authority
    elif len({gateway.node for gateway in status.gateways}) <= 1:
        files["server_cert"] = tls.cert_file
    else:
        files["ca"] = tls.trusted_ca_file or tls.cert_file
    if tls.asks_for_certificates:
        files["cert"] = tls.client_cert_file or tls.cert_file
        files["key"] = tls.client_key_file or tls.key_file
    return files


def settings(tls: ClientTls | None) -> dict[str, str]:
    """The TLS settings as text, by option name."""
    if tls is None:
        return {"cert-file": OFF, "auto-tls": "false"}
    return {
        "cert-file": tls.cert_file,
        "key-file": tls.key_file,
        "auto-tls": str(tls.is_made).lower(),
        "trusted-ca-file": tls.trusted_ca_file,
        "client-cert-auth": str(tls.asks_for_certificates).lower(),
        "client-cert-allowed-hostname": ",".join(tls.allowed_hostnames),
        "client-crl-file": tls.crl_file,
        "tls-min-version": tls.min_version,
        "tls-max-version": tls.max_version,
        "cipher-suites": ",".join(tls.cipher_suites),
        "client-cert-file": tls.client_cert_file,
        "client-key-file": tls.client_key_file,
    }
