"""The durable log of one member (Raft paper, figure 2: persistent state).

Guarantees
----------
- When `Log.append` returns, the record is on disk: the hard state (term, vote, commit) and its entries,
  atomically. `writer` turns this into a callback.
- After a crash, the log holds everything that was acknowledged, plus at most the record being written.
- If that cannot be guaranteed, the log does not open. A damaged, truncated or missing file raises
  `StorageCorruptError` and never yields a shorter log: a member that forgot a vote would silently break
  Raft's safety.
- When the disk is full (`StorageFullError`), memory and disk are unchanged and a later append may succeed.
  Any other failure (`StorageFatalError`) closes the log: after a failed fsync the file's contents are
  unknown.

Design
------
The log is stored in DuckDB files (`segment`), one table row per entry (`columns`). In front of them is a
write-ahead buffer, so that no acknowledgement waits for DuckDB: a record is appended to a plain file
(`journal`) with one synced write, into preallocated blocks (`preallocation`). An entry that stays in the log
for a minute is in a segment, whatever the load: `maintain` converts journals by age (`segment_writer`). One
that is compacted earlier, because it is in the member's tables, is never converted. Recovery, lagging
followers and `raft_log()` (`table`) read both kinds of files.

Rows are immutable; a conflicting suffix is replaced by a row that begins within it. Compaction removes whole
files. README.md in this directory describes the format and how the log is reset after a snapshot.

A truncated file would look like a shorter log. To detect that, rows are chained by checksums, files are
numbered consecutively, the directory is fsynced after every creation and removal, and a small file records
the log's end (`high_water_mark`, checked by `recovery`). The mark trails the log slightly and never leads it.

An index of the entries and a cache of the newest ones are kept in memory (`positions`). `verification` scrubs
the files in small steps to find bit rot.

Threads: one appends and resets, one calls `maintain` and `compact`, any may read. Appends never wait for the
disk accesses of the others, except while `maintain` starts a new journal because of its age.

Out of scope
------------
- Repair: a damaged log is rebuilt from peers. Only a torn last row, never acknowledged, is dropped.
- Tampering: the checksums are CRC-32.
- A power loss on several members whose high-water marks and log ends are then removed by hand.
- Deciding when to compact: the driver calls `compact` once the tables are flushed.
"""

from etcray_storage.log.log import CompactedError, Log
from etcray_storage.log.record import LogRecord
from etcray_storage.log.writer import LogWriter

__all__ = ["CompactedError", "Log", "LogRecord", "LogWriter"]
