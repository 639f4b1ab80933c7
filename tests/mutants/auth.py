"""Mistakes in users, roles and permissions."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_ACCESS = "tests/storage/machine/test_access.py"
_AUTH = "tests/storage/machine/test_auth.py"
_PASSWORDS = "tests/gateway/test_passwords.py"
_HOLES = "tests/storage/machine/test_auth_vulnerabilities.py"
_LOST_PERMISSION = tuple(
    "tests/gateway/watch/test_permissions.py::"
    f"test_no_event_reaches_a_user_who_has_lost_the_permission[{seed}]"
    for seed in range(4)
)

MUTANTS = (
    Mutant(
        "nested transactions are not checked",
        "A4",
        (Edit("Access._operation", "            self.txn(op.request_txn)\n", "            pass\n"),),
        (_HOLES + "::test_cve_2026_33343_nested_transactions_are_checked",),
    ),
    Mutant(
        "only the branch that succeeds is checked",
        "A4",
        (
            Edit(
                "Access.txn",
                "for operation in request.success + request.failure:",
                "for operation in request.success:",
            ),
        ),
        (_ACCESS + "::test_a_transaction_needs_every_branch_and_every_compare",),
    ),
    Mutant(
        "a put that asks for the previous pair needs no right to read",
        "A5",
        (Edit("Access._put", "        if wants_previous:\n", "        if False:\n"),),
        (_HOLES + "::test_cve_2026_44283_a_put_in_a_transaction_neither_reads_nor_takes_over_a_lease",),
    ),
    Mutant(
        "who was asked about a lease once is not asked again",
        "A5",
        (Edit("Access._to_attach", "if writers.get(lease) != user:", "if lease not in writers:"),),
        (_ACCESS + "::test_a_lease_may_be_attached_as_long_as_all_its_keys_may_be_written",),
    ),
    Mutant(
        "an open end is inside any interval",
        "A6",
        (Edit("KeySet.holds", " and range_end != OPEN_END", ""),),
        (_HOLES + "::test_ghsa_xg4h_6gfc_h4m8_a_single_key_does_not_open_a_watch_of_all_behind_it",),
    ),
    Mutant(
        "rights are remembered over a change",
        "A1",
        (Edit("auth.Auth._changed", "        self._rights.clear()\n", ""),),
        (_ACCESS + "::test_a_change_of_rights_counts_from_the_next_command_on",),
    ),
    Mutant(
        "puts go the quick way while authentication is on",
        "A3",
        (Edit("StateMachine._takes_any_write", "self._auth.is_enabled or ", ""),),
        (_ACCESS + "::test_authentication_counts_from_the_next_command_on",),
    ),
    Mutant(
        "a token outlives its password",
        "A9",
        (Edit("Access.signed_in", "if by.credentials and by.credentials != credentials:", "if False:"),),
        (_ACCESS + "::test_a_token_ends_with_the_credentials_it_was_made_for",),
    ),
    Mutant(
        "the user root can be deleted while authentication is on",
        "A11",
        (Edit("machine.auth.Auth.delete_user", "if self.is_enabled and request.name == ROOT:", "if False:"),),
        (_AUTH + "::test_a_refused_change_changes_nothing",),
    ),
    Mutant(
        "users are forgotten in a restart",
        "A2",
        (Edit("StateMachine.take_flush", "            + self._auth.take_items()\n", ""),),
        (_HOLES + "::test_etcd_14571_rights_are_the_same_on_a_member_that_has_restarted",),
    ),
    Mutant(
        "a token with a wrong signature is accepted",
        "A9",
        (
            Edit(
                "simple_tokens.read_token",
                "if not hmac.compare_digest(signature, _sign(secret, encoded)):",
                "if False:",
            ),
        ),
        ("tests/gateway/test_tokens.py::test_a_token_that_was_changed_or_is_another_clusters_is_none",),
    ),
    Mutant(
        "a watch goes on without its permission",
        "W13",
        (Edit("WatchFeed._poll_while_watched", "await self.when_auth_changed()", "pass"),),
        ("tests/gateway/test_auth.py::test_a_watch_ends_when_its_permission_does",),
    ),
    Mutant(
        "events are delivered while permissions are checked again",
        "W13",
        (
            Edit(
                "WatchFeed._poll_while_watched",
                "await self.when_auth_changed()",
                "self._dispatcher.start(self.when_auth_changed())",
            ),
        ),
        _LOST_PERMISSION,
    ),
    Mutant(
        "a gateway keeps cached permissions after its own auth command",
        "W13",
        (Edit("AuthService._propose", "self._context.readers.forget()", "pass"),),
        _LOST_PERMISSION,
    ),
    Mutant(
        "a proxy's certificate is the user of a JSON request",
        "A12",
        (Edit("JsonGateway._call", "is_named=False", "is_named=True"),),
        ("tests/gateway/tls/test_users.py::test_a_certificate_does_not_authenticate_a_json_request",),
    ),
    Mutant(
        "password guesses are not charged",
        "A14",
        (Edit("Passwords.is_right", "self._guesses.charge(user, address, self._clock())", "pass"),),
        (_PASSWORDS + "::test_guesses_are_delayed_then_rejected_and_others_are_unaffected",),
    ),
    Mutant(
        "a cached password skips the delay",
        "A14",
        (Edit("Passwords.is_right", "if delay or not is_cached:", "if not is_cached:"),),
        (_PASSWORDS + "::test_a_cached_password_cannot_be_guessed_past_the_limit",),
    ),
    Mutant(
        "a token's signature is compared in its first bytes only",
        "A9",
        (
            Edit(
                "simple_tokens.read_token",
                "compare_digest(signature, _sign(secret, encoded))",
                "compare_digest(signature[:8], _sign(secret, encoded)[:8])",
            ),
        ),
        ("tests/gateway/test_tokens.py::test_a_token_that_was_changed_or_is_another_clusters_is_none",),
    ),
    Mutant(
        "a gateway that knows no secret accepts tokens signed with none",
        "A9",
        (Edit("simple_tokens.read_token", "if not secret or not", "if not"),),
        ("tests/gateway/test_tokens.py::test_without_a_secret_no_token_is_good",),
    ),
    Mutant(
        "an idle token never expires",
        "A9",
        (Edit("Callers.identify", "is_old and not await", "False and not await"),),
        ("tests/gateway/test_token_uses.py::test_a_token_that_was_never_used_expires",),
    ),
)
