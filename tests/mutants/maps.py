"""Mistakes in resumable jobs."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_RULES = "tests/maps/test_rules.py::"
_JOBS = "tests/maps/test_jobs.py::"
_FILES = "tests/maps/test_files.py::"
_TABLES = "tests/maps/test_tables.py::"
_ANY_LIBRARY = _RULES + "test_of_any_library_the_users_code_counts_as_code_and_the_rest_as_state"
_OTHER_VALUE = _RULES + "test_a_worker_with_another_value_names_it"

MUTANTS = (
    Mutant(
        "a deeply nested value stops a job",
        "J1",
        (Edit("CodeHasher._guarded", "except Exception:", "except OSError:"),),
        (_RULES + "test_a_value_that_cannot_be_hashed_is_left_out_and_the_rest_counts",),
    ),
    Mutant(
        "the state of a library's object counts as code",
        "J1",
        (Edit("CodeHasher._object", "self._library_object(thing)", "super()._instance(thing)"),),
        (_ANY_LIBRARY,),
    ),
    Mutant(
        "a job with a version is refused for its older hash",
        "J1",
        (Edit("deciding._has_older_hash", " or before.version is not None", ""),),
        (_JOBS + "test_jobs_of_format_2_resume",),
    ),
    Mutant(
        "an interrupted copy of a job with an older hash does not go on",
        "J1",
        (Edit("deciding.accepts_code_of", 'facts.on_change == "keep"', "False"),),
        (_FILES + "test_an_interrupted_copy_of_a_job_with_an_older_hash_goes_on",),
    ),
    Mutant(
        "a cache is compared with the worker's",
        "J1",
        (Edit("imported._state_of", "return state", "return set()"),),
        (_RULES + "test_caches_and_the_place_of_the_program_may_differ_in_a_worker",),
    ),
    Mutant(
        "a job of format 1 resumes with items that were not compared",
        "J2",
        (Edit("opening.deciding._obstacle", "stored.format < STORE_FORMAT", "False"),),
        (_JOBS + "test_a_job_of_format_1_is_only_read_and_deleted",),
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
        (Edit("Values.differing", "own != self.digests[place]", "False"),),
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
        "another model gets the results of the earlier one",
        "J2",
        (Edit("state.of_state", "if code.has_objects else", "if False else"),),
        ("tests/maps/test_state.py::test_a_job_with_another_state_is_refused_and_keeps_its_results",),
    ),
    Mutant(
        "a restart does not count the results in the store",
        "J3",
        (Edit("gathering._in_store", "if needs_count else", "if folder else"),),
        (_JOBS + "test_a_restart_says_how_many_results_it_discards_and_why",),
    ),
    Mutant(
        "a job with an older hash counts as changed, and is discarded",
        "J3",
        (Edit("opening.deciding.decide", "if _needs_older_hash(facts):", "if False:"),),
        (_JOBS + "test_jobs_of_format_2_resume",),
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
