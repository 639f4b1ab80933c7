"""Mistakes in resumable jobs."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_RULES = "tests/maps/test_rules.py::"
_JOBS = "tests/maps/test_jobs.py::"
_TABLES = "tests/maps/test_tables.py::"
_STORED = _RULES + "test_a_stored_job_resumes_unless_it_is_edited"
_ANY_LIBRARY = _RULES + "test_of_any_library_only_what_the_user_wrote_counts"
_OTHER_VALUE = _RULES + "test_a_worker_with_another_value_names_it"

MUTANTS = (
    Mutant(
        "a deeply nested value stops a job",
        "J1",
        (Edit("CodeHasher._guarded", "except Exception:", "except OSError:"),),
        (_RULES + "test_a_value_that_cannot_be_hashed_is_left_out_and_the_rest_counts",),
    ),
    Mutant(
        "the state of a library's object is hashed",
        "J1",
        (Edit("CodeHasher._instance", "self._library_object(thing)", "super()._instance(thing)"),),
        (_ANY_LIBRARY,),
    ),
    Mutant(
        "a job of an earlier release is compared by the new hash",
        "J1",
        (Edit("opening.deciding._change", "facts.wanted_as_earlier or wanted", "wanted"),),
        (_STORED,),
    ),
    Mutant(
        "a cache is compared with the worker's",
        "J1",
        (Edit("imported._state_of", "return state", "return set()"),),
        (_RULES + "test_caches_and_the_place_of_the_program_may_differ_in_a_worker",),
    ),
    Mutant(
        "the docstrings in a job of an earlier release do not count",
        "J2",
        (Edit("deciding.is_same_code", '("", now.declarations_hash)', "(before.declarations_hash,)"),),
        (_STORED,),
    ),
    Mutant(
        "the user's code in a library's object is not hashed",
        "J2",
        (Edit("CodeHasher._library_object", "self._users_code_in(thing)", "[]"),),
        (_ANY_LIBRARY,),
    ),
    Mutant(
        "a worker's values are not compared",
        "J2",
        (Edit("Values.verify", "if place[0] in sys.modules", "if False"),),
        (_OTHER_VALUE,),
    ),
    Mutant(
        "a method that only the main program calls hides a setting",
        "J2",
        (Edit("imported._state_of", "one.co_name in named", "True"),),
        (_OTHER_VALUE,),
    ),
    Mutant(
        "the results of other items are kept",
        "J2",
        (Edit("admitting.difference_from", "piece.digests.startswith(digests)", "True"),),
        (_JOBS + "test_without_keys_items_count_by_position_and_content",),
    ),
    Mutant(
        "what the hash leaves out is not named",
        "J3",
        (Edit("jobs._name_left_out", "if call.left_out:", "if False:"),),
        (_RULES + "test_what_is_left_out_is_named_once",),
    ),
    Mutant(
        "a restart does not count the results in the store",
        "J3",
        (Edit("gathering._in_store", "if needs_count else", "if folder else"),),
        (_JOBS + "test_a_restart_says_how_many_results_it_discards_and_why",),
    ),
    Mutant(
        "a changed job restarts unasked",
        "J3",
        (Edit("opening.deciding.decide", '== "restart"', '!= "error"'),),
        ("tests/maps/test_deciding.py",),
    ),
    Mutant(
        "a pruned row leaves its column wide",
        "J4",
        (Edit("folder.writer.Writer.finish", "_may_narrow = True", "_may_narrow = False"),),
        (_TABLES + "test_a_pruned_table_has_the_types_of_one_that_never_had_those_rows[usual-json]",),
    ),
)
