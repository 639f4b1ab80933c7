"""Mistakes in keys, revisions, compaction, tables and snapshots."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_INDEX = "tests/storage/mvcc/test_mvcc_key_index.py"
_RANGE = "tests/storage/mvcc/test_range.py"
_MACHINE = "tests/storage/machine/test_machine.py"
_TABLES = "tests/storage/mvcc/test_tables.py"
_SNAPSHOT = "tests/storage/mvcc/test_snapshot_stream.py"
_DURABLE = (
    "tests/storage/mvcc/test_tables_crash.py"
    "::test_file_is_durable_before_it_gets_its_name_and_the_name_before_anybody_relies_on_it"
)

MUTANTS = (
    Mutant(
        "a key that is written again keeps its version",
        "M8",
        (Edit("_create_and_version", "pairs.version(previous) + 1", "pairs.version(previous)"),),
        (_RANGE + "::test_a_single_key_is_found_with_all_its_fields",),
    ),
    Mutant(
        "a key that is written again has another create revision",
        "M8",
        (Edit("_create_and_version", "return pairs.create_revision(previous), ", "return main, "),),
        (_RANGE + "::test_a_single_key_is_found_with_all_its_fields",),
    ),
    Mutant(
        "a page of an earlier revision counts keys that came later",
        "M7",
        (
            Edit(
                "KeyIndex.put",
                "            self._queue(main, key)\n            self._live.add(key)\n",
                "            self._live.add(key)\n",
            ),
        ),
        ("tests/storage/mvcc/test_mvcc_key_index.py::test_a_page_of_the_past_is_a_part_of_the_whole",),
    ),
    Mutant(
        "all changes of a transaction have the same sub-revision",
        "M4",
        (
            Edit(
                "Store.put",
                "self.revision + 1, self._sub, ",
                "self.revision + 1, 0, ",
            ),
        ),
        ("tests/storage/machine/test_txn.py::test_one_revision_for_all_changes_numbered_by_sub_revision",),
    ),
    Mutant(
        "the compacted revision itself cannot be read",
        "M6",
        (
            Edit(
                "Store.resolve_revision",
                "        if revision < self.compact_revision:\n            raise",
                "        if revision <= self.compact_revision:\n            raise",
            ),
        ),
        (_RANGE + "::test_the_compacted_revision_can_be_read_and_those_below_cannot",),
    ),
    Mutant(
        "revisions below the compacted one can be read",
        "M6",
        (
            Edit(
                "Store.resolve_revision",
                "        if revision < self.compact_revision:\n            raise",
                "        if revision < self.compact_revision - 1:\n            raise",
            ),
        ),
        (_RANGE + "::test_the_compacted_revision_can_be_read_and_those_below_cannot",),
    ),
    Mutant(
        "future revisions are answered",
        "M6",
        (
            Edit(
                "Store.resolve_revision",
                "        if revision > newest:\n            raise",
                "        if revision > newest + 1:\n            raise",
            ),
        ),
        (_RANGE + "::test_future_revisions_are_refused",),
    ),
    Mutant(
        "what is compacted can be compacted again",
        "M6",
        (
            Edit(
                "Store.compact",
                "        if revision <= self.compact_revision:\n",
                "        if revision < self.compact_revision:\n",
            ),
        ),
        (_MACHINE + "::test_compaction_of_what_is_compacted_is_refused_and_of_the_newest_is_not",),
    ),
    Mutant(
        "the errors for compacted and future revisions are swapped",
        "M6",
        (
            Edit(
                "Store.resolve_revision",
                "raise error_by_number(errors.FUTURE_REV.number)\n        if revision < self",
                "raise error_by_number(errors.COMPACTED.number)\n        if revision < self",
            ),
        ),
        (_RANGE + "::test_future_revisions_are_refused",),
    ),
    Mutant(
        "trimming takes the newest revision at the compacted one",
        "M1",
        (
            Edit(
                "KeyIndex._trim_record",
                "        position = _newest_at(history, compact_revision)\n",
                "        position = min(_newest_at(history, compact_revision) + 1, len(history) - 1)\n",
            ),
        ),
        (_INDEX + "::test_trimming_goes_in_bounded_steps_that_reads_do_not_notice",),
    ),
    Mutant(
        "a deleted key is forgotten while its history can be read",
        "M3",
        (
            Edit(
                "KeyIndex._trim_record",
                "        if drop == len(history) and not record.key_value:\n",
                "        if not record.key_value:\n",
            ),
        ),
        (_INDEX + "::test_what_was_before_a_deletion_is_kept_by_a_compaction_right_before_it",),
    ),
    Mutant(
        "a rewrite drops the deletion at the compact revision",
        "M3",
        (
            Edit(
                "is_needed",
                "NOT arg_max(tombstone, rowid) OR max(main) = {compact_revision}",
                "NOT arg_max(tombstone, rowid)",
            ),
        ),
        (
            "tests/storage/mvcc/test_tables_space.py::test_tombstone_at_the_compact_revision_stays_and_older_ones_go",
        ),
    ),
    Mutant(
        "a rewrite takes what the history has not read",
        "M1",
        (
            Edit(
                "Space.rewrite_at",
                "        if read_through >= compact_revision:\n            return compact_revision\n",
                "        return compact_revision\n",
            ),
        ),
        ("tests/storage/mvcc/test_tables_space.py::test_what_a_copy_has_not_read_stays_until_it_has",),
    ),
    Mutant(
        "a member that was restarted does not know any more which rows it kept",
        "M1",
        (Edit("read_complete_from", "SELECT min(rowid) FROM meta", "SELECT max(rowid) FROM meta"),),
        ("tests/storage/mvcc/test_tables_space.py::test_what_a_copy_has_not_read_stays_until_it_has",),
    ),
    Mutant(
        "a limit gives one pair more",
        "M7",
        (Edit("range.arrange", "found = found[:limit]", "found = found[: limit + 1]"),),
        (_RANGE + "::test_limit_cuts_and_says_more_while_count_counts_all",),
    ),
    Mutant(
        "exactly as many pairs as the limit are said to be followed by more",
        "M7",
        (
            Edit(
                "range.arrange",
                "    more = limit is not None and len(found) > limit\n",
                "    more = limit is not None and len(found) >= limit\n",
            ),
        ),
        (_RANGE + "::test_limit_cuts_and_says_more_while_count_counts_all",),
    ),
    Mutant(
        "the limit is taken before the sort",
        "M7",
        (
            Edit(
                "range.fetch_limit",
                " and not ordered else None",
                " else None",
            ),
        ),
        (_RANGE + "::test_sort_happens_before_the_limit_when_an_order_is_given",),
    ),
    Mutant(
        "filters leave out their own bounds",
        "M7",
        (Edit("_filter", "pairs.mod_revision(pair) <= bound", "pairs.mod_revision(pair) < bound"),),
        (_RANGE + "::test_filters_are_inclusive",),
    ),
    Mutant(
        "a range of the past shows what was deleted by then",
        "M12",
        (
            Edit(
                "key_index._main_at",
                "    if position < 0 or history[position] & 1:\n",
                "    if position < 0:\n",
            ),
        ),
        (_INDEX + "::test_a_key_is_not_there_between_two_of_its_lives",),
    ),
    Mutant(
        "the previous pair is the new one",
        "W11",
        (
            Edit(
                "Store._put",
                "key, pair, previous)",
                "key, pair, pair)",
            ),
        ),
        ("tests/gateway/watch/test_history.py::test_past_is_complete_in_order_and_with_previous_pairs",),
    ),
    Mutant(
        "rows are written without the applied index that goes with them",
        "S1",
        (
            Edit(
                "Tables._write",
                "            schema.insert_meta(engine, meta)\n        # The first",
                "        schema.insert_meta(engine, meta)\n        # The first",
            ),
        ),
        (
            "tests/storage/mvcc/test_tables_crash.py::test_rows_and_their_applied_index_are_stored_together_or_not_at_all",
        ),
    ),
    Mutant(
        "the directory is not synced when a file is published",
        "S4",
        (
            Edit(
                "generations.publish",
                "        building.rename(generation_path(directory, number))\n"
                "    sync_directory(directory)\n",
                "        building.rename(generation_path(directory, number))\n",
            ),
        ),
        (_DURABLE,),
    ),
    Mutant(
        "a file is published before its content is durable",
        "S18",
        (Edit("Builder.finish", "        sync_file(self.path)\n", ""),),
        (_DURABLE,),
    ),
    Mutant(
        "files of an interrupted rewrite stay for ever",
        "S16",
        (
            Edit(
                "clean",
                "        if not of_newest:\n            _remove(path)\n    sync",
                "        if not of_newest and path.suffix != BUILDING:\n            _remove(path)\n    sync",
            ),
        ),
        (_TABLES + "::test_open_takes_the_newest_generation_and_removes_all_else",),
    ),
    Mutant(
        "rows beyond what the meta row says are believed",
        "S1",
        (
            Edit(
                "Tables.__init__",
                "        if newest > self._meta.revision:\n",
                "        if False:\n",
            ),
        ),
        (_TABLES + "::test_revisions_beyond_the_meta_row_are_corrupt",),
    ),
    Mutant(
        "a snapshot that lacks rows is installed",
        "S15",
        (
            Edit(
                "_Building.finish",
                "        if (revisions, items) != expected or newest > manifest.revision:\n",
                "        if newest > manifest.revision:\n",
            ),
        ),
        (_SNAPSHOT,),
    ),
    Mutant(
        "a snapshot has the membership of another moment",
        "B2",
        (
            Edit(
                "_Building.finish",
                "manifest.compact_revision, meta.membership)",
                "manifest.compact_revision, type(meta.membership)())",
            ),
        ),
        (_SNAPSHOT + "::test_a_stream_carries_what_a_compaction_leaves",),
    ),
    Mutant(
        "the hash of keys does not cover versions",
        "M11",
        (Edit("hash_revisions", "(main, sub, create, version, lease,", "(main, sub, create, 0, lease,"),),
        ("tests/storage/mvcc/test_kv_hash.py::test_every_column_counts",),
    ),
    Mutant(
        "the hash of keys changes with a compaction",
        "M11",
        (
            Edit(
                "hash_revisions",
                "needed_revisions(engine, through, through)",
                "needed_revisions(engine, meta.compact_revision, through)",
            ),
        ),
        ("tests/storage/mvcc/test_kv_hash.py::test_revision_keeps_its_hash_when_it_is_compacted",),
    ),
    Mutant(
        "a staged row is not found while it is being written",
        "M12",
        (
            Edit(
                "Tables._write",
                "        self._meta = meta\n        with self._staged_lock:\n"
                "            self._staged = self._staged[len(staged) :]\n",
                "        self._meta = meta\n",
            ),
            Edit(
                "Tables._write",
                "        with engine.writing():\n",
                "        with self._staged_lock:\n"
                "            self._staged = self._staged[len(staged) :]\n"
                "        with engine.writing():\n",
            ),
        ),
        (_TABLES + "::test_staged_rows_are_found_before_during_and_after_the_write",),
    ),
    Mutant(
        "a file that does not open counts as damaged, whatever the reason",
        "S3",
        (Edit("file_errors.refusal", "    if is_damage(error):\n", "    if True:\n"),),
        (
            "tests/storage/files/test_file_errors.py::test_a_file_that_somebody_reads_is_waited_for_and_he_is_named",
        ),
    ),
    Mutant(
        "a checkpoint that finds no room leaves tables that nobody can read",
        "S6",
        (
            Edit(
                "CurrentFile._reopening_if_full",
                "            if not self._file.is_usable():\n",
                "            if False:\n",
            ),
        ),
        (
            "tests/storage/mvcc/test_tables_full_disk.py::test_a_disk_that_fills_up_in_the_middle_ends_nothing",
        ),
    ),
    Mutant(
        "a rewrite takes the last room on the disk",
        "S6",
        (Edit("disk_space.check_free_space", "    if free < needed:\n", "    if False:\n"),),
        ("tests/storage/mvcc/test_tables_full_disk.py::test_a_rewrite_without_room_leaves_some_to_others",),
    ),
    Mutant(
        "what a rewrite copies ends with its beginning",
        "S23",
        (
            Edit(
                "Tables._rewrite",
                "reached = rewrite.catch_up()",
                "reached = self._meta",
            ),
        ),
        ("tests/storage/mvcc/test_tables_space.py::test_rewrite_takes_along_what_is_written_meanwhile",),
    ),
    Mutant(
        "a response gets its values in another order than its references",
        "M7",
        (Edit("references.join", "items.append(whole[place])", "items.append(whole[-1 - place])"),),
        ("tests/differential/test_against_etcd.py::test_a_member_answers_as_etcd_does",),
    ),
)
