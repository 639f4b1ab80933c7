"""Mistakes in what users see of the history."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_READABLE = "tests/storage/query/test_readable.py"

MUTANTS = (
    Mutant(
        "a user sees the first key behind those that he may read",
        "A6",
        (Edit("readable._condition", "(key < end)", "(key <= end)"),),
        (_READABLE + "::test_all_kinds_of_intervals_are_understood",),
    ),
    Mutant(
        "leases of other keys are shown",
        "A7",
        (Edit("Instances._readable", 'if "leases" in names:', "if False:"),),
        (_READABLE + "::test_leases_are_those_of_his_keys",),
    ),
    Mutant(
        "a user sees what was written after his permission ended",
        "A1",
        (Edit("readable._condition", ' & (compute.field("main") <= through)', ""),),
        (_READABLE + "::test_what_is_newer_than_his_permission_is_not_shown",),
    ),
)
