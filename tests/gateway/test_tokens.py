"""Tokens, simple ones and JWTs: what is taken, and what is refused in one sentence."""

from __future__ import annotations

import hmac
import json
import string
import subprocess
import time
from base64 import urlsafe_b64encode
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import jwt
import pytest

from etcray.errors import OptionsError
from etcray.gateway.auth.json_web_tokens import JsonWebTokens, web_tokens
from etcray.gateway.auth.simple_tokens import Claim, make_token, read_token
from etcray.protocol.spec import ClientAuth
from etcray_bench.etcd import EtcdCluster
from tests.etcd_tools import require_etcd
from tests.gateway.json_calls import post
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import openssl

SECRET = bytes(range(32))
CLAIM = Claim("ann", 7, 1_700_000_000)


def test_a_simple_token_looks_like_etcds_and_says_whose_it_is() -> None:
    token = make_token(SECRET, CLAIM)
    letters, _, number = token.partition(".")
    assert letters.replace("-", "").replace("_", "").isalnum()
    assert number == "7"
    assert read_token(SECRET, token) == CLAIM


def test_a_token_that_was_changed_or_is_another_clusters_is_none() -> None:
    token = make_token(SECRET, CLAIM)
    assert read_token(bytes(32), token) is None
    for at in range(len(token)):
        for other in {*string.ascii_letters, *string.digits, *"-_+/=.! "}:
            for changed in (token[:at] + other + token[at + 1 :], token[:at] + other + token[at:]):
                assert changed == token or read_token(SECRET, changed) is None, changed
    for nonsense in ("", ".", "a", "a.b.c", "ä.1", "x" * 10_000, token.partition(".")[0], f"{token}0"):
        assert read_token(SECRET, nonsense) is None


def test_without_a_secret_no_token_is_good() -> None:
    # HMAC pads its key with zeros, so anybody can sign with the empty secret in this way.
    assert read_token(b"", make_token(bytes(32), CLAIM)) is None


# --- JWT --------------------------------------------------------------------------------------

GOOD = {"username": "ann", "revision": 5}


def encoded(part: Any) -> str:
    data = part if isinstance(part, bytes) else json.dumps(part).encode()
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def signed(claims: Any, header: dict[str, Any] | None = None, secret: bytes = SECRET) -> str:
    """With HS256, whatever the header says. PyJWT refuses to make some of these."""
    text = f"{encoded({'alg': 'HS256'} | (header or {}))}.{encoded(claims)}"
    return f"{text}.{encoded(hmac.digest(secret, text.encode(), 'sha256'))}"


def jwk(key: bytes, method: str) -> jwt.PyJWK:
    """PyJWT 2.16 deprecates plain keys, and older versions lack its `jwt.Key`. All of them take a JWK."""
    algorithm = jwt.get_algorithm_by_name(method)
    return jwt.PyJWK(algorithm.to_jwk(algorithm.prepare_key(key), as_dict=True), method)


def claims_of(token: str, key: bytes = SECRET, method: str = "HS256") -> dict[str, Any]:
    return jwt.decode(token, jwk(key, method), [method])


def signed_by_pyjwt(claims: dict[str, Any], key: Path, method: str) -> str:
    return jwt.encode(claims, jwk(key.read_bytes(), method), method)


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """A pair for each sort of key, and a secret."""
    folder = tmp_path_factory.mktemp("keys")
    made = {}
    for name, options in {
        "rsa": ["RSA", "-pkeyopt", "rsa_keygen_bits:2048"],
        "other": ["EC", "-pkeyopt", "ec_paramgen_curve:P-256"],
        "ec": ["EC", "-pkeyopt", "ec_paramgen_curve:P-256"],
        "ed": ["ED25519"],
    }.items():
        made[name] = folder / f"{name}.pem"
        made[f"{name}.pub"] = folder / f"{name}.pub"
        openssl("genpkey", "-algorithm", *options, "-out", made[name])
        openssl("pkey", "-in", made[name], "-pubout", "-out", made[f"{name}.pub"])
        made[f"{name}.crt"] = folder / f"{name}.crt"
        certificate = ["-x509", "-new", "-subj", "/CN=tokens", "-out", made[f"{name}.crt"]]
        openssl("req", "-key", made[name], *certificate)
    made["secret"] = folder / "secret"
    made["secret"].write_bytes(SECRET)
    return made


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "key"),
    [("RS256", "rsa"), ("PS384", "rsa"), ("ES256", "ec"), ("EdDSA", "ed"), ("HS256", "secret")],
)
def test_a_jwt_is_made_and_read_with_every_sort_of_key(method: str, key: str, keys: dict[str, Path]) -> None:
    tokens = JsonWebTokens(f"jwt,sign-method={method},priv-key={keys[key]},ttl=10m")
    token = tokens.make("ann", 5)
    assert token is not None
    read = tokens.read(token)
    assert read is not None
    assert read[:2] == ("ann", 5)
    assert 500 < read[2] <= 600
    public = keys.get(f"{key}.pub", keys[key]).read_bytes()
    assert claims_of(token, public, method)["username"] == "ann"
    head, _, signature = token.split(".")
    assert tokens.read(f"{head}.{encoded(GOOD | {'username': 'root'})}.{signature}") is None
    assert tokens.read(token[:-8]) is None


@pytest.mark.parametrize(("method", "key"), [("RS256", "rsa"), ("PS256", "rsa"), ("ES256", "ec")])
def test_a_certificate_serves_as_the_public_key(method: str, key: str, keys: dict[str, Path]) -> None:
    setting = f"jwt,sign-method={method},pub-key={keys[f'{key}.crt']}"
    token = JsonWebTokens(f"{setting},priv-key={keys[key]}").make("ann", 5)
    assert JsonWebTokens(setting).read(token or "") is not None


def test_any_file_serves_as_a_shared_secret(keys: dict[str, Path]) -> None:
    tokens = JsonWebTokens(f"jwt,sign-method=HS256,priv-key={keys['ec']}")
    assert tokens.read(signed(GOOD, secret=keys["ec"].read_bytes())) is not None


def test_a_pss_signature_may_have_any_salt(keys: dict[str, Path]) -> None:
    text = f"{encoded({'alg': 'PS256'})}.{encoded(GOOD)}"
    salt = ("-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:max")
    command = ["openssl", "dgst", "-sha256", *salt, "-sign", keys["rsa"]]
    signature = subprocess.run(command, input=text.encode(), capture_output=True, check=True).stdout
    tokens = JsonWebTokens(f"jwt,sign-method=PS256,pub-key={keys['rsa.pub']}")
    assert tokens.read(f"{text}.{encoded(signature)}") is not None


@pytest.mark.parametrize(
    ("ttl", "seconds"),
    [("1h30m", 5400), ("1.5h", 5400), ("+90m0s", 5400), (".5h", 1800), ("600000ms", 600), ("2d", 172_800)],
)
def test_ttl_is_a_go_duration(ttl: str, seconds: int, keys: dict[str, Path]) -> None:
    before = int(time.time())
    token = JsonWebTokens(f"jwt,sign-method=HS256,priv-key={keys['secret']},ttl={ttl}").make("ann", 5)
    assert before <= claims_of(token)["exp"] - seconds <= time.time()


def recorded(revision: int) -> dict[str, tuple[str, bool]]:
    """Tokens of root, and whether etcd accepts them."""
    now = int(time.time())
    good = {"username": "root", "revision": revision, "exp": now + 600}
    accepted: list[dict[str, Any]] = [
        *(
            {},
            {"aud": "etcd"},
            {"aud": ["a", "b"]},
            {"iss": 1},
            {"sub": 17},
            {"jti": 1},
            {"x": {"y": [None]}},
        ),
        *({"iat": now + 60}, {"iat": "today"}, {"nbf": now - 1}, {"exp": 0}, {"exp": now + 600.5}),
        *({"revision": revision + 0.5}, {"revision": revision + 100}, {"revision": 2**63 - 1}),
    ]
    rejected: list[dict[str, Any]] = [
        *({"exp": now - 1}, {"exp": -1}, {"exp": str(now + 600)}, {"exp": None}, {"exp": float("inf")}),
        *({"nbf": now + 600}, {"nbf": "0"}, {"revision": str(revision)}, {"revision": True}, {"revision": 0}),
        *({"revision": 10**400}, {"username": 1}, {"username": None}),
    ]
    tokens = {repr(more)[:50]: (signed(good | more), more in accepted) for more in accepted + rejected}
    for name in good:
        tokens[f"no {name}"] = signed({key: good[key] for key in good.keys() - {name}}), name == "exp"
    for header in ({"kid": 1}, {"crit": ["x"], "x": 1}, {"typ": "at+jwt"}, {"alg": "HS512"}, {"alg": "none"}):
        tokens[repr(header)] = signed(good, header), "alg" not in header
    tokens["claims in a list"] = signed([good]), False
    tokens["another secret"] = signed(good, secret=bytes(32)), False
    tokens["no signature"] = signed(good).rpartition(".")[0] + ".", False
    return tokens


@pytest.mark.parametrize("server", ["etcray", pytest.param("etcd", marks=pytest.mark.slow)])
def test_a_gateway_accepts_the_jwts_that_etcd_does(
    server: str, keys: dict[str, Path], tmp_path: Path
) -> None:
    setting = f"jwt,sign-method=HS256,priv-key={keys['secret']},ttl=1h30m,colour=red"
    with ExitStack() as running:
        if server == "etcd":
            options = {"--auth-token": setting, "--bcrypt-cost": "4"}
            etcd = EtcdCluster(tmp_path, members=1, binary=require_etcd("3.6"), options=options)
            (address,) = running.enter_context(etcd).endpoints
        else:
            auth = ClientAuth(token=setting, bcrypt_cost=4)
            address = running.enter_context(ServingGateway(client_auth=auth)).address
        post(address, "auth/user/add", {"name": "root", "password": "secret"})
        post(address, "auth/user/grant", {"user": "root", "role": "root"})
        post(address, "auth/enable", {})
        own = post(address, "auth/authenticate", {"name": "root", "password": "secret"}).fields["token"]
        tokens = recorded(claims_of(own)["revision"])
        statuses = {
            name: post(address, "kv/put", {"key": "YQ=="}, Authorization=token).status
            for name, (token, _) in tokens.items()
        }
    assert max(statuses.values()) < 500
    found = {name: status == 200 for name, status in statuses.items()}
    assert found == {name: is_accepted for name, (_, is_accepted) in tokens.items()}


def test_with_a_public_key_alone_tokens_are_checked_but_not_made(keys: dict[str, Path]) -> None:
    maker = JsonWebTokens(f"jwt,sign-method=RS256,priv-key={keys['rsa']},pub-key={keys['rsa.pub']}")
    checker = JsonWebTokens(f"jwt,sign-method=RS256,pub-key={keys['rsa.pub']}")
    assert checker.make("ann", 5) is None
    assert checker.read(maker.make("ann", 5) or "") is not None


def test_jwts_without_their_claims_of_another_method_or_too_old_are_refused(keys: dict[str, Path]) -> None:
    tokens = JsonWebTokens(f"jwt,sign-method=ES256,priv-key={keys['ec']}")
    soon = time.time() + 60
    good = {"username": "ann", "revision": 5, "exp": soon}
    assert tokens.read(signed_by_pyjwt(good, keys["ec"], "ES256")) is not None
    for claims in (
        {**good, "exp": time.time() - 1},
        {**good, "revision": 0},
        {**good, "revision": 0.5},
        {**good, "revision": True},
        {**good, "revision": "5"},
        {**good, "username": 1},
        {"username": "ann", "exp": soon},
        {"revision": 5, "exp": soon},
    ):
        assert tokens.read(signed_by_pyjwt(claims, keys["ec"], "ES256")) is None, claims
    assert tokens.read(signed_by_pyjwt(good, keys["rsa"], "RS256")) is None
    assert tokens.read(signed_by_pyjwt(good, keys["other"], "ES256")) is None
    assert tokens.read(jwt.encode(good, None, "none")) is None
    assert tokens.read(signed(good, secret=keys["ec.pub"].read_bytes())) is None
    for nonsense in ("", "nonsense", "a.b.c", "ä.ö.ü", "...."):
        assert tokens.read(nonsense) is None


def test_a_setting_that_cannot_work_is_refused_with_what_is_wrong(keys: dict[str, Path]) -> None:
    assert web_tokens("simple") is None
    for setting, complaint in {
        "": "--auth-token must be simple",
        "magic": "--auth-token must be simple",
        "jwt": "sign-method must be one of",
        "jwt,sign-method=ES256": "ES256 needs pub-key or priv-key",
        "jwt,sign-method=HS256": "HS256 needs a priv-key",
        "jwt,sign-method=ES256,priv-key=/nowhere": "/nowhere: No such file",
        f"jwt,sign-method=ES256,priv-key={keys['secret']}": "is not a key for ES256",
        f"jwt,sign-method=ES256,priv-key={keys['ec']},pub-key={keys['other.pub']}": "does not match",
        f"jwt,sign-method=ES256,priv-key={keys['ec']},pub-key={keys['other.crt']}": "does not match",
        f"jwt,sign-method=ES256,priv-key={keys['ec.crt']}": "is not a private key",
        f"jwt,sign-method=RS256,pub-key={keys['ec.crt']}": "is not a key for RS256",
        f"jwt,sign-method=ES256,priv-key={keys['ec']},colour": "'colour' is not of the form NAME=VALUE",
        "jwt,ttl=1m,ttl=2m": "ttl is given twice",
        f"jwt,sign-method=ES256,priv-key={keys['ec']},ttl=0s": "ttl must be a duration above 0",
        f"jwt,sign-method=ES256,priv-key={keys['ec']},ttl=soon": "or 1h30m, not 'soon'",
    }.items():
        with pytest.raises(OptionsError, match=complaint.replace("(", r"\(")):
            web_tokens(setting)
