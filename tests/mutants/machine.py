"""Mistakes in the replicated state: sessions, transactions, clock, state hash."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_SESSIONS = "tests/storage/machine/test_machine_sessions.py"
_TXN = "tests/storage/machine/test_txn.py"
_PLAIN = "tests/storage/machine/test_plain.py"
_HASH = "tests/storage/machine/test_state_hash.py"
_VALIDATE = "tests/storage/machine/test_validate.py"

MUTANTS = (
    Mutant(
        "a batch that arrives again is applied again",
        "G3",
        (
            Edit(
                "Sessions.admit",
                "        if answer is not None:\n"
                "            return answer\n"
                "        return sequence > known.floor\n",
                "        return sequence > known.floor\n",
            ),
        ),
        (_SESSIONS + "::test_a_batch_that_arrives_again_gets_its_answer_and_changes_nothing",),
    ),
    Mutant(
        "a batch whose answer was acknowledged is applied again",
        "G3",
        (
            Edit(
                "Sessions",
                "        return sequence > known.floor\n\n",
                "        return True\n\n",
            ),
        ),
        (_SESSIONS + "::test_an_acknowledged_answer_is_forgotten_and_its_batch_never_applied_again",),
    ),
    Mutant(
        "a batch of an unknown session is applied",
        "G3",
        (
            Edit(
                "Sessions.admit",
                "        if known is None:\n            return False\n        self._use",
                "        if known is None:\n"
                "            known = self._sessions[session] = Session(index, place)\n"
                "        self._use",
            ),
        ),
        (_SESSIONS + "::test_a_batch_of_an_unknown_session_is_refused_as_a_whole",),
    ),
    Mutant(
        "sessions are forgotten in the order of their opening",
        "S24",
        (Edit("Sessions._use", "        self._sessions.move_to_end(session)\n", ""),),
        (_SESSIONS + "::test_the_longest_unused_session_is_forgotten_first",),
    ),
    Mutant(
        "the order of use of sessions is lost in a restart",
        "S24",
        (
            Edit(
                "Sessions.restore",
                "        loaded.sort(key=lambda pair: (pair[1].used_index, pair[1].used_place))\n",
                "",
            ),
        ),
        (_SESSIONS + "::test_a_restored_machine_remembers_answers_floors_and_order_of_use",),
    ),
    Mutant(
        "nested compares see what the transaction has written",
        "M10",
        (
            Edit(
                "txn._execute",
                "                number, body = 4, _execute(store, next(nested))\n",
                "                number, body = 4, _execute(store, _choose(store, op.request_txn))\n",
            ),
        ),
        (_TXN + "::test_nested_compares_see_the_state_before_the_whole_txn",),
    ),
    Mutant(
        "a transaction fails after its first writes",
        "M10",
        (Edit("txn.execute_txn", "    _check(store, leases, path, operations)\n", ""),),
        (_TXN + "::test_what_cannot_be_done_is_found_before_anything_is_written",),
    ),
    Mutant(
        "one compare that holds is enough",
        "M8",
        (
            Edit("txn._choose", "succeeded = all(_holds", "succeeded = any(_holds"),
            Edit("plain_apply._choose", "succeeded = all(_holds", "succeeded = any(_holds"),
        ),
        (_TXN + "::test_all_compares_must_hold",),
    ),
    Mutant(
        "one compare that holds is enough for what protobuf reads",
        "M8",
        (Edit("txn._choose", "succeeded = all(_holds", "succeeded = any(_holds"),),
        (_PLAIN + "::test_plain_requests_come_to_what_protobuf_makes_of_them",),
    ),
    Mutant(
        "a plain transaction may change a key twice",
        "M8",
        (Edit("_changed_keys", "len(distinct) == len(changed)", "True"),),
        (_PLAIN + "::test_plain_requests_come_to_what_protobuf_makes_of_them",),
    ),
    Mutant(
        "a plain transaction writes before it misses a lease",
        "M10",
        (
            Edit(
                "plain_apply.execute_txn",
                "    for operation in operations:\n"
                "        if operation.lease:\n"
                "            operation.lease = leases.to_store(operation.lease)\n",
                "",
            ),
        ),
        (_PLAIN + "::test_plain_requests_come_to_what_protobuf_makes_of_them",),
    ),
    Mutant(
        "a plain transaction reads beyond the budget",
        "M10",
        (Edit("plain_apply.execute_txn", "budget.charge(ranges,", "budget.charge([],"),),
        ("tests/storage/machine/test_budget.py",),
    ),
    Mutant(
        "a nested plain transaction needs no permission",
        "A4",
        (Edit("Access._plain_operation", "self.txn(operation.nested)", "pass"),),
        (_PLAIN + "::test_plain_requests_meet_the_same_permissions_and_quotas",),
    ),
    Mutant(
        "a plain compare of a range needs permission only for its first key",
        "A4",
        (Edit("Access.txn", "plain_compare.range_end", 'b""'),),
        (_PLAIN + "::test_plain_requests_meet_the_same_permissions_and_quotas",),
    ),
    Mutant(
        "a key of the range that holds is enough",
        "M8",
        (
            Edit(
                "txn._holds",
                "    return all(_compare_record",
                "    return any(_compare_record",
            ),
        ),
        (_TXN + "::test_with_a_range_every_key_must_hold",),
    ),
    Mutant(
        "greater and less are swapped",
        "M8",
        (
            Edit("_compare_record", "actual > expected", "actual < expected "),
            Edit("_compare_record", "actual < expected  # type: ignore[operator]\n", "actual > expected\n"),
            Edit("plain_apply._holds", "if result == plain.GREATER", "if result == plain.LESS"),
        ),
        (_TXN + "::test_operators_compare_the_stored_with_the_given",),
    ),
    Mutant(
        "nested transactions run in the wrong order",
        "M4",
        (
            Edit(
                "txn._execute",
                "    responses: list[bytes] = []\n    nested = iter(path.nested)\n",
                "    responses: list[bytes] = []\n    nested = reversed(path.nested)\n",
            ),
        ),
        (_TXN + "::test_nested_txns_run_in_order_each_on_its_own_branch",),
    ),
    Mutant(
        "a key may be put twice in a transaction",
        "M8",
        (
            Edit(
                "_may_change_a_key_twice",
                "            if put[node] < place:\n                return True\n            while node:",
                "            while node:",
            ),
        ),
        (_VALIDATE,),
    ),
    Mutant(
        "a transaction may have one operation too many",
        "G15",
        (Edit("_check_txn_ops", "    if widest > ops_max:\n", "    if widest > ops_max + 1:\n"),),
        (_VALIDATE,),
    ),
    Mutant(
        "nested operations are not counted",
        "G15",
        (
            Edit(
                "_check_txn_ops",
                "            _check_op(op, ops_max - widest)\n",
                "            _check_op(op, ops_max)\n",
            ),
        ),
        (_VALIDATE,),
    ),
    Mutant(
        "unknown sort orders reach the state machine",
        "F2",
        (Edit("check_range", "not 0 <= request.sort_order <= _SORT_ORDER_MAX or ", ""),),
        ("tests/storage/mvcc/test_range.py::test_unknown_sort_enums_are_an_error_answer",),
    ),
    Mutant(
        "what is no request raises in apply",
        "F9",
        (
            Edit(
                "Handlers._answer",
                "    except (DecodeError, UnicodeDecodeError, msgspec.DecodeError):\n",
                "    except (UnicodeDecodeError, msgspec.DecodeError):\n",
            ),
        ),
        ("tests/storage/machine/test_machine.py::test_no_bytes_of_a_client_can_stop_the_machine",),
    ),
    Mutant(
        "a refused command moves the revision",
        "M9",
        (
            Edit(
                "Store.end",
                "        if self._sub:\n            self.revision += 1\n",
                "        if True:\n            self.revision += 1\n",
            ),
        ),
        ("tests/storage/machine/test_machine.py::test_delete_of_nothing_keeps_the_revision",),
    ),
    Mutant(
        "the clock goes back below its cluster version",
        "L12",
        (
            Edit(
                "Clock.advance",
                "version >= CLOCK_STEPS and ",
                "",
            ),
        ),
        ("tests/storage/machine/test_machine.py::test_time_goes_back_only_for_a_clock_that_is_far_behind",),
    ),
    Mutant(
        "the clock is forgotten in a restart",
        "S24",
        (
            Edit(
                "Clock.restore",
                "        self.time_ms = self._taken_ms = int.from_bytes",
                "        self._taken_ms = int.from_bytes",
            ),
        ),
        ("tests/storage/machine/test_machine.py::test_time_goes_back_only_for_a_clock_that_is_far_behind",),
    ),
    Mutant(
        "the state hash does not cover deletions",
        "S20",
        (
            Edit(
                "ChangeWriter.add",
                "_write_delete_event(self._encoded, key, main)",
                "pass",
            ),
        ),
        (_HASH + "::test_deletion_of_another_key_on_one_member_is_told",),
    ),
    Mutant(
        "the state hash does not cover leases",
        "S20",
        (
            Edit(
                "StateMachine.apply",
                "            self.leases,\n            self._alarms,",
                "            self._alarms,",
            ),
        ),
        (_HASH,),
    ),
    Mutant(
        "the state hash does not roll",
        "S20",
        (
            Edit(
                "StateHash.advance",
                "self.value >> 32, self.value & _MASK",
                "0, 1",
            ),
        ),
        (_HASH,),
    ),
    Mutant(
        "the state hash starts anew in a restart",
        "S20",
        (
            Edit(
                "StateHash.restore",
                "        self.value = self._taken = int.from_bytes",
                "        self._taken = int.from_bytes",
            ),
        ),
        (_HASH,),
    ),
)
