"""Finds the changes of settings that weaken TLS, authentication, the audit log or a redaction."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from etcray.protocol.spec import ClientTls, ClusterSpec, stored_history
from etcray_storage.recency import Recency


def weakened(before: ClusterSpec, now: ClusterSpec) -> dict[str, str]:
    """A warning for each protection that is lost, keyed by the name of the option that removes it."""
    return {name: f"warning: because of --{name}, {loss}" for name, loss in losses(before, now).items()}


def losses(before: ClusterSpec, now: ClusterSpec) -> dict[str, str]:
    """The effect of each protection that is lost, keyed like `weakened`."""
    return {name: loss for name, is_lost, loss in _protections(before, now) if is_lost}


def losses_of_state(before: Recency, now: Recency | None) -> Iterator[str]:
    """Like `losses`, for the protections that are not settings. `now` is None if it is not known."""
    if before.has_authentication:
        if now is None:
            yield "authentication may be disabled, and revoked access may be valid again"
        elif not now.has_authentication:
            yield "authentication is disabled"
        elif now.auth_changes < before.auth_changes:
            yield "revoked access and old passwords may be valid again"
    if before.last_removal > (0 if now is None else now.last_removal):
        yield "values that were erased or redacted may be readable again"


def _protections(before: ClusterSpec, now: ClusterSpec) -> Iterator[tuple[str, object, str]]:
    if before.client_tls is not None:
        name = "auto-tls" if before.client_tls.is_made else "cert-file"
        yield name, now.client_tls is None, "clients now connect without TLS"
        if now.client_tls is not None:
            yield from _of_tls(before.client_tls, now.client_tls)
    old, new = before.client_auth, now.client_auth
    yield (
        "auth-token",
        old.token.startswith("jwt") > new.token.startswith("jwt"),
        "tokens are no longer signed with your key",
    )
    yield "auth-token-ttl", new.token_ttl_seconds > old.token_ttl_seconds, "unused tokens stay valid longer"
    yield "bcrypt-cost", new.bcrypt_cost < old.bcrypt_cost, "new passwords are faster to guess"
    origins = old.cors.split(",")
    origins += ["local"] if "private" in origins else []
    yield (
        "cors",
        "*" not in origins and _admits_more(origins, new.cors.split(",")),
        "more web pages may call the cluster",
    )
    if before.history is not None and before.history.audit_bytes is not None:
        if now.history is None or now.history.audit_bytes is None:
            yield "audit" if now.history else "history", True, "requests are no longer audited"
        else:
            yield "audit", now.history.audit_bytes < before.history.audit_bytes, "the audit log keeps less"
    ended = [one for one in stored_history(before).redact if not one.startswith(stored_history(now).redact)]
    yield "history-redact", ended, f"the history now keeps new values under {', '.join(ended)}"


def _of_tls(old: ClientTls, new: ClientTls) -> Iterator[tuple[str, object, str]]:
    yield "tls-min-version", new.min_version < old.min_version, f"clients may now use {new.min_version}"
    yield (
        "cipher-suites",
        _admits_more(old.cipher_suites, new.cipher_suites),
        "more cipher suites are accepted",
    )
    if old.asks_for_certificates and not new.asks_for_certificates:
        yield (
            "trusted-ca-file" if old.trusted_ca_file else "client-cert-auth",
            True,
            "clients no longer need a certificate",
        )
        return
    yield (
        "trusted-ca-file",
        old.trusted_ca_file and not new.trusted_ca_file,
        "all of the system's CAs are trusted",
    )
    yield "client-crl-file", old.crl_file and not new.crl_file, "revoked certificates are accepted"
    has_more = _admits_more(old.allowed_hostnames, new.allowed_hostnames)
    yield "client-cert-allowed-hostname", has_more, "certificates of more hosts are accepted"


def _admits_more(old: Collection[str], new: Collection[str]) -> bool:
    """An empty list admits everything."""
    return bool(old) and not (new and set(new) <= set(old))
