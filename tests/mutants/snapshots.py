"""Mistakes in files of etcd's format, and in how a cluster begins with one."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_BBOLT = "tests/storage/bbolt/test_bbolt.py::test_"
_RESTORE = "tests/storage/bbolt/test_restore.py::test_"

MUTANTS = (
    Mutant(
        "members that have not seen the snapshot may begin without it",
        "R14,B7",
        (Edit("founded_by_first", "founders=(founder,)", "founders=()"),),
        ("tests/storage/bbolt/test_launching.py::test_members_without_the_file_never_lead",),
    ),
    Mutant(
        "a branch with a single child, which bbolt ends at when it removes keys",
        "S15",
        (
            Edit(
                "_Branches.finish",
                "        if self._full and len(self._children) < _CHILDREN_MIN:\n",
                "        if False:\n",
            ),
        ),
        (_BBOLT + "a_branch_has_two_children_or_more",),
    ),
    Mutant(
        "a page is read although another one refers to it, too",
        "S15",
        (
            Edit(
                "Database._page",
                "        if any(self._seen[number : number + overflow + 1]):\n",
                "        if False:\n",
            ),
        ),
        (_BBOLT + "a_page_in_two_places_is_noticed",),
    ),
    Mutant(
        "a key that etcd changed twice in a revision keeps its first change",
        "M4",
        (Edit("_last_of_each_key", "last.pop(key, None)", "change = last.pop(key, change)"),),
        (_RESTORE + "a_key_that_changes_twice_in_a_revision_is_what_it_became",),
    ),
    Mutant(
        "a compaction that etcd had only begun is forgotten",
        "M1",
        (
            Edit(
                "buckets.compact_revision",
                "for name in (_FINISHED_COMPACTION, _SCHEDULED_COMPACTION)",
                "for name in (_FINISHED_COMPACTION,)",
            ),
        ),
        (_RESTORE + "a_compaction_that_was_begun_counts",),
    ),
    Mutant(
        "a client that left early keeps a file on the member's disk",
        "G10",
        (Edit("snapshot_responses", "        dispatcher.start(_let_go(made))\n", "        pass\n"),),
        ("tests/storage/bbolt/test_gateway.py::test_a_client_that_leaves_before_there_is_a_file_holds_none",),
    ),
)
