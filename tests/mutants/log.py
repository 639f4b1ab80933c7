"""Mistakes in the durable log, its recovery and the data directory."""

from __future__ import annotations

from tests.mutants.mutant import Edit, Mutant

_TEST_LOG = "tests/storage/log/test_log.py"
_TEST_CRASH = "tests/storage/log/test_log_crash.py"
_TEST_SEGMENTS = "tests/storage/log/test_log_segments.py"
_TEST_WRITER = "tests/storage/log/test_log_writer.py"
_TEST_DIRECTORY = "tests/storage/files/test_data_directory.py"
_TEST_MIGRATIONS = "tests/storage/migrations/test_directory.py"
_TEST_INTERRUPTIONS = "tests/storage/migrations/test_interruptions.py"
_TEST_RECOVERY = "tests/member/test_recovery.py"
_TEST_VERIFICATION = "tests/storage/mvcc/test_verification.py"

MUTANTS = (
    Mutant(
        "a log that is shorter than its high-water mark is believed",
        "S2",
        (Edit("_check_end", "    if recovered.sequence < mark.sequence:\n", "    if False:\n"),),
        (
            _TEST_CRASH + "::test_shortened_file_is_refused_or_harmless",
            _TEST_CRASH + "::test_missing_file_is_refused",
        ),
    ),
    Mutant(
        "the chain of checksums is not looked at",
        "S3",
        (Edit("_Replay._check_chain", "        if row.checksum != checksum:\n", "        if False:\n"),),
        (_TEST_CRASH + "::test_row_of_another_log_in_its_place_is_refused",),
    ),
    Mutant(
        "a row that is not the one that the high-water mark names is believed",
        "S21",
        (
            Edit(
                "_Replay._check_chain",
                "        if row.sequence == self._mark.sequence and row.checksum != self._mark.checksum:\n",
                "        if False:\n",
            ),
        ),
        (_TEST_CRASH + "::test_whole_log_beside_the_mark_of_another_is_refused",),
    ),
    Mutant(
        "a log without its segments is a new one",
        "S4,B7",
        (
            Edit(
                "_check_files",
                "        if mark.sequence:\n            _refuse(",
                "        if False:\n            _refuse(",
            ),
            Edit("_check_end", "    if recovered.sequence < mark.sequence:\n", "    if False:\n"),
        ),
        (_TEST_CRASH + "::test_all_segments_missing_is_refused",),
    ),
    Mutant(
        "the high-water mark is ahead of the log",
        "S2",
        (
            Edit(
                "Log._sync_mark",
                "self._mark_file.advance(*self._end, *last)",
                "self._mark_file.advance(self._end[0] + 1, self._end[1], *last)",
            ),
        ),
        (_TEST_LOG + "::test_hard_state_without_entries_survives_reopening", _TEST_LOG),
    ),
    Mutant(
        "a slot of the high-water mark is overwritten by the next write",
        "S17",
        (Edit("HighWaterMarkFile._write", "number % 2 * _SLOT_DISTANCE)", "0)"),),
        (_TEST_LOG + "::test_torn_write_of_the_mark_leaves_the_one_before",),
    ),
    Mutant(
        "segments are removed before the high-water mark says that they are void",
        "S22",
        (
            Edit(
                "HighWaterMarkFile.rebase",
                "            self._write(HighWaterMark(*end, base_index, base_term, first_segment))\n"
                "        self.sync()\n",
                "            self._write(HighWaterMark(*end, base_index, base_term, first_segment))\n",
            ),
        ),
        (_TEST_LOG + "::test_mark_is_durable_before_segments_are_removed",),
    ),
    Mutant(
        "the directory is not synced when a journal is begun",
        "S4",
        (
            Edit(
                "Log._begin_journal",
                "                sync_directory(self.directory)  # before",
                "                pass  # before",
            ),
        ),
        (_TEST_LOG + "::test_name_of_a_journal_is_durable_before_the_rows_behind_its_first",),
    ),
    Mutant(
        "the high-water mark may refer to a journal whose name is not durable",
        "S4",
        (Edit("Log._begin_journal", "  end = self._write(", "  self._end = end = self._write("),),
        (_TEST_CRASH + "::test_mark_never_refers_to_a_journal_whose_name_is_not_durable",),
    ),
    Mutant(
        "a segment gets its name before it is synced",
        "S4",
        (Edit("SegmentWriter.write", "            sync_file(spare)\n", ""),),
        (_TEST_SEGMENTS + "::test_segment_is_durable_before_the_journal_is_removed",),
    ),
    Mutant(
        "a segment of the new format is written without a note for older versions",
        "S19",
        (Edit("convert_blob_segments", "        mark_file.rewrite()\n", ""),),
        (_TEST_MIGRATIONS + "::test_blob_segments_become_segments_with_columns",),
    ),
    Mutant(
        "an old segment is removed before its journal is synced",
        "S4",
        (Edit("blob_segments._write_journal", "        sync_file(path)\n", ""),),
        (_TEST_INTERRUPTIONS + "::test_power_loss_at_any_step_loses_nothing[usual-log]",),
    ),
    Mutant(
        "a damaged old segment is converted",
        "S3",
        (Edit("blob_segments._checked_rows", "if row.checksum != checksum:", "if False:"),),
        (_TEST_MIGRATIONS + "::test_damaged_segment_is_refused_and_left_unchanged[changed]",),
    ),
    Mutant(
        "a journal that lost rows becomes a shorter segment",
        "S20",
        (Edit("segment_writer._pieces", "        if len(rows) <= last - first:\n", "        if False:\n"),),
        (_TEST_SEGMENTS + "::test_damaged_journal_is_not_converted[length]",),
    ),
    Mutant(
        "SQL shows entries that were replaced",
        "R9",
        (Edit("log.table._rows", " if row[0] in current.get(position, ())]", "]"),),
        (_TEST_SEGMENTS + "::test_rows_for_sql_leave_out_replaced_and_compacted_entries",),
    ),
    Mutant(
        "what a torn write left stays in the journal",
        "S2",
        (Edit("Log.__init__", "            newest.trim()\n", "            pass\n"),),
        (_TEST_CRASH + "::test_torn_last_write_that_was_not_acknowledged_is_dropped[long-other]",),
    ),
    Mutant(
        "a journal's rows are not synced",
        "S1",
        (Edit("_open_flags", "os.O_DSYNC if is_synced else 0", "0"),),
        (_TEST_LOG + "::test_a_record_is_synced_before_its_append_returns",),
    ),
    Mutant(
        "what an old journal held is taken for a new one's rows",
        "S3",
        (
            Edit(
                "PreallocatedFiles.recycle",
                "                self._zero(journal, 0, HEAD_BYTES)\n",
                "",
            ),
        ),
        (
            "tests/storage/log/test_log_preallocation.py::test_an_old_journal_is_reused_once_and_begins_with_zeros",
        ),
    ),
    Mutant(
        "a full disk leaves half a row",
        "S5",
        (
            Edit(
                "Journal.append",
                "                self.trim()  # a failure here is fatal, unlike a full disk\n",
                "",
            ),
        ),
        (_TEST_LOG + "::test_write_that_finds_no_space_leaves_the_file_as_it_was",),
    ),
    Mutant(
        "a record is said to be durable before it is written",
        "R4",
        (
            Edit(
                "LogWriter._write_next",
                "                self._store(jobs)\n",
                "                for each in jobs:\n                    each.on_durable()\n"
                "                self._store(jobs)\n                jobs = []\n",
            ),
        ),
        (_TEST_WRITER + "::test_callbacks_come_in_order_after_the_record_is_durable",),
    ),
    Mutant(
        "a record that comes while another one is written is forgotten",
        "R4",
        (
            Edit(
                "LogWriter.write",
                "            self._write_next()\n        self.wake()\n",
                "            self._write_next()\n",
            ),
        ),
        (_TEST_WRITER + "::test_what_comes_while_another_thread_writes_is_not_forgotten",),
    ),
    Mutant(
        "a record after a failed one is stored",
        "S5",
        (
            Edit(
                "Log._poisoning",
                "        except Exception as e:\n            self._failure = e\n            raise",
                "        except Exception as e:\n            raise",
            ),
        ),
        (_TEST_LOG + "::test_a_failed_write_ends_the_log",),
    ),
    Mutant(
        "entries that a later record replaces are merged twice",
        "R9",
        (
            Edit(
                "record.merge",
                "                del entries[max(first - entries[0].index, 0) :]\n",
                "                pass\n",
            ),
        ),
        (_TEST_WRITER + "::test_merged_record_leaves_what_the_records_would",),
    ),
    Mutant(
        "a reset joins the records around it",
        "R20",
        (
            Edit(
                "LogWriter._gather",
                "if jobs and (is_alone or size > limits.LOG_RECORD_BYTES_MAX):",
                "if jobs and size > limits.LOG_RECORD_BYTES_MAX:",
            ),
        ),
        (_TEST_WRITER + "::test_reset_keeps_its_place_among_the_records",),
    ),
    Mutant(
        "term and vote are not repeated in a new segment",
        "R3",
        (
            Edit(
                "Log._begin_journal",
                "self._write(journal, hard_state, first, base",
                "self._write(journal, HardState(), first, base",
            ),
        ),
        (_TEST_LOG + "::test_compaction_removes_files_and_keeps_the_hard_state", _TEST_LOG),
    ),
    Mutant(
        "a directory may be opened twice",
        "G1",
        (Edit("data_directory._take", "take_lock(lock)", "take_lock(lock, shared=True)"),),
        (_TEST_DIRECTORY + "::test_second_open_is_refused_and_names_the_process",),
    ),
    Mutant(
        "a directory that was replaced under the member is not noticed",
        "S14",
        (
            Edit(
                "DataDirectory.check_owned",
                "        if (there.st_dev, there.st_ino) != self._held:\n",
                "        if False:\n",
            ),
        ),
        (_TEST_DIRECTORY + "::test_the_holder_notices_that_its_directory_is_another_one",),
    ),
    Mutant(
        "incarnations are not counted",
        "G1",
        (
            Edit(
                "DataDirectory.open",
                "known.incarnation + 1 if known is not None else 1",
                "known.incarnation if known is not None else 1",
            ),
        ),
        (_TEST_DIRECTORY + "::test_creates_a_private_directory_and_counts_incarnations",),
    ),
    Mutant(
        "the background check believes every row of the log",
        "S20",
        (
            Edit(
                "log.verification.Verifier._check",
                "        if row.checksum != expected:\n",
                "        if False:\n",
            ),
        ),
        (_TEST_VERIFICATION + "::test_row_that_was_replaced_by_another_sound_row_is_found",),
    ),
    Mutant(
        "the background check does not miss rows at a segment's end",
        "S20",
        (
            Edit(
                "Verifier._check_some",
                "        if self._row < end:\n            _refuse",
                "        if False:\n            _refuse",
            ),
        ),
        (_TEST_VERIFICATION + "::test_row_that_is_gone_is_found",),
    ),
    Mutant(
        "what follows a segment that went while it was half checked looks damaged",
        "S20",
        (
            Edit(
                "log.verification.Verifier.step",
                "self._goes_on = 0 < finished == file.number - 1",
                "self._goes_on = 0 < self._file == file.number - 1",
            ),
        ),
        (
            _TEST_VERIFICATION + "::test_segments_that_go_while_a_pass_is_under_way_are_passed_over",
            _TEST_VERIFICATION + "::test_sound_log_is_never_called_damaged",
        ),
    ),
    Mutant(
        "a member that promised things starts with an empty directory",
        "B7,B8",
        (
            Edit(
                "DataDirectory.open", "        if must_exist and not (path", "        if False and not (path"
            ),
        ),
        (_TEST_DIRECTORY + "::test_a_member_that_promised_things_does_not_start_empty",),
    ),
    Mutant(
        "the directory of another member is taken",
        "R24",
        (Edit("_check_owner", "    if int(known.member_id, 16) != member_id:\n", "    if False:\n"),),
        (_TEST_DIRECTORY + "::test_other_cluster_and_other_member_are_refused_and_nothing_changes",),
    ),
    Mutant(
        "a quarantine ends with the process",
        "S3",
        (
            Edit(
                "DataDirectory.quarantine",
                '            _write_durably(self.path, QUARANTINE, reason.encode() + b"\\n")\n',
                "            pass\n",
            ),
        ),
        (_TEST_DIRECTORY + "::test_quarantine_outlasts_every_restart_and_says_why",),
    ),
    Mutant(
        "a newer format is opened",
        "S19",
        (Edit("_read_identity", "        if stored > FORMAT:\n", "        if False:\n"),),
        (_TEST_DIRECTORY + "::test_newer_format_is_refused_and_nothing_changes",),
    ),
    Mutant(
        "a lost log is created anew",
        "B7",
        (Edit("_align", "    if log.is_new and directory.identity.complete:\n", "    if False:\n"),),
        (_TEST_RECOVERY + "::test_a_lost_log_is_noticed",),
    ),
    Mutant(
        "tables that end before the log begins are believed",
        "S22",
        (Edit("_align", "    if log.base_index > applied:\n", "    if False:\n"),),
        (_TEST_RECOVERY + "::test_tables_older_than_the_log_begins_are_noticed",),
    ),
    Mutant(
        "an interrupted install is not finished at the next start",
        "R20",
        (
            Edit(
                "_align",
                "        log.reset(applied, term, hard_state)\n",
                "        pass\n",
            ),
        ),
        (_TEST_RECOVERY + "::test_tables_with_an_entry_that_the_log_does_not_have_begin_it_anew[True-0]",),
    ),
    Mutant(
        "a longer log of an older term stays beside the tables of a snapshot",
        "R20",
        (Edit("_align", " or log.term(applied) != term:", ":"),),
        (_TEST_RECOVERY + "::test_tables_with_an_entry_that_the_log_does_not_have_begin_it_anew[True-50]",),
    ),
    Mutant(
        "the term of an interrupted install is not taken over",
        "R3,R20",
        (Edit("_align", "known if known.term >= term else", "known if known.term else"),),
        (_TEST_RECOVERY + "::test_tables_with_an_entry_that_the_log_does_not_have_begin_it_anew[False-0]",),
    ),
)
