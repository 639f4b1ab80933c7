"""Which client certificates a gateway accepts, and which etcd does. The manual lists the differences."""

from __future__ import annotations

import http.client
import shutil
import socket
import ssl
from pathlib import Path
from typing import NamedTuple

import pytest

from etcray.protocol.spec import ClientTls
from etcray_bench.etcd import EtcdCluster
from tests.etcd_tools import require_etcd
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import IS_CA, Authority, Identity, joined, self_signed
from tests.waiting import wait_for


class Case(NamedTuple):
    identity: Identity
    refusal: str = ""
    """What the gateway logs. Empty: it accepts the certificate."""
    etcd_accepts: bool = True
    crl: str = ""
    """In DER."""


class Pki(NamedTuple):
    trusted: str
    cases: dict[str, Case]


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    """An intermediate CA, two single certificates and two flawed CAs are trusted; their root is not."""
    folder = tmp_path_factory.mktemp("pki")
    root = Authority(folder, "root")
    ca, sibling = Authority(folder, "issuing", root), Authority(folder, "sibling", root)
    below = Authority(folder, "below", ca)
    no_signer = Authority(folder, "no-signer", root, f"{IS_CA}\nkeyUsage=digitalSignature")
    no_crls = Authority(folder, "no-crls", root, f"{IS_CA}\nkeyUsage=keyCertSign")
    pinned, alone = root.issue("pinned"), self_signed(folder, "alone")
    trusted = joined(folder / "trusted.pem", ca.cert, pinned.cert, alone.cert, no_signer.cert, no_crls.cert)

    def chained(identity: Identity, *issuers: Authority) -> Identity:
        chain = joined(Path(f"{identity.cert}.chain"), identity.cert, *(one.cert for one in issuers))
        return Identity(chain, identity.key)

    good, gone, unknown = ca.issue("good"), ca.issue("gone"), "unable to get local issuer"
    stale = str(shutil.copy(ca.revoke(form="DER", is_expired=True), folder / "stale.crl"))
    crl, purpose = ca.revoke(gone, form="DER"), "certificate purpose"
    cases = {
        "from the intermediate CA": Case(good),
        "with its whole chain": Case(chained(good, ca, root)),
        "from a CA below it": Case(chained(below.issue("deep"), below)),
        "itself trusted": Case(pinned),
        "self-signed and trusted": Case(alone),
        "from the root": Case(root.issue("stranger"), unknown, False),
        "from a sibling CA": Case(chained(sibling.issue("cousin"), sibling), unknown, False),
        "expired": Case(ca.issue("old", days=-1), "certificate has expired", False),
        "for servers": Case(ca.issue("host", extensions="extendedKeyUsage=serverAuth"), purpose, False),
        "from a CA without keyCertSign": Case(no_signer.issue("unsigned"), "client certificate", False),
        "not revoked": Case(good, crl=crl),
        "revoked": Case(gone, "certificate revoked", False, crl),
        # etcd accepts these.
        "without digitalSignature": Case(ca.issue("usage", extensions="keyUsage=keyEncipherment"), purpose),
        "for any purpose": Case(ca.issue("any", extensions="extendedKeyUsage=anyExtendedKeyUsage"), purpose),
        "for Netscape servers": Case(ca.issue("netscape", extensions="nsCertType=server"), purpose),
        "with a short key": Case(ca.issue("short", rsa_bits=1024), "key too weak"),
        "with an expired CRL": Case(good, "CRL has expired", crl=stale),
        "with another CA's CRL": Case(good, "unable to get certificate CRL", crl=sibling.revoke(form="DER")),
        "itself trusted, with a CRL": Case(pinned, "unable to get certificate CRL", crl=crl),
        "from a CA without cRLSign": Case(
            no_crls.issue("unlisted"), "does not include CRL signing", crl=no_crls.revoke(form="DER")
        ),
    }
    return Pki(trusted, cases)


def is_served(address: str, ca: str, identity: Identity) -> bool:
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_ciphers("DEFAULT:@SECLEVEL=0")  # or the client would refuse its own short key
    context.load_cert_chain(*identity)
    connection = http.client.HTTPSConnection(address, context=context, timeout=20)
    try:
        connection.request("GET", "/version")
        return b"etcdserver" in connection.getresponse().read()
    except (ssl.SSLError, ConnectionError):
        return False
    finally:
        connection.close()


@pytest.mark.slow
def test_a_gateway_accepts_these_and_logs_why_it_refuses_the_others(
    pki: Pki, server: Identity, ca: str
) -> None:
    for name, case in pki.cases.items():
        files = {"cert_file": server.cert, "key_file": server.key, "trusted_ca_file": pki.trusted}
        with ServingGateway(tls=ClientTls(**files, crl_file=case.crl)) as gateway:
            assert is_served(gateway.address, ca, case.identity) == (not case.refusal), name
            reasons = [*gateway.server._traffic.refused]
        assert [case.refusal in reason for reason in reasons] == [True] * bool(case.refusal), (name, reasons)


@pytest.mark.slow
@pytest.mark.parametrize("has_crl", [False, True])
def test_etcd_does_as_recorded(pki: Pki, server: Identity, ca: str, has_crl: bool, tmp_path: Path) -> None:
    options = {"--cert-file": server.cert, "--key-file": server.key, "--trusted-ca-file": pki.trusted}
    crl = tmp_path / "list.crl"  # etcd reads it for each connection
    if has_crl:
        options["--client-crl-file"] = str(shutil.copy(pki.cases["revoked"].crl, crl))
    etcd = EtcdCluster(tmp_path, members=1, binary=require_etcd("3.6"), options=options)
    (address,) = etcd.endpoints
    options["--listen-client-urls"] = options["--advertise-client-urls"] = f"https://{address}"

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(address.rpartition(":")[2]))) == 0

    cases = {name: case for name, case in pki.cases.items() if bool(case.crl) == has_crl}
    found = {}
    etcd.launch()
    try:
        wait_for(listens)
        for name, case in cases.items():
            if has_crl:
                shutil.copy(case.crl, crl)
            found[name] = is_served(address, ca, case.identity)
    finally:
        etcd.stop()
    assert found == {name: case.etcd_accepts for name, case in cases.items()}


def test_a_certificate_in_the_revocation_list_is_not_trusted(
    server: Identity, ca: str, tmp_path: Path
) -> None:
    own, other = Authority(tmp_path, "own"), Authority(tmp_path, "other")
    crl = joined(tmp_path / "bundle.pem", own.revoke(), other.revoke(), other.cert)
    tls = ClientTls(cert_file=server.cert, key_file=server.key, trusted_ca_file=str(own.cert), crl_file=crl)
    with ServingGateway(tls=tls) as gateway:
        assert is_served(gateway.address, ca, own.issue("ours"))
        assert not is_served(gateway.address, ca, other.issue("theirs"))
