"""MVCC: every key with all its revisions, in memory and on disk.

What it promises
----------------
Nothing is overwritten. A change makes a new *main revision*, one for the whole command or transaction;
changes within it are numbered by *sub revision*. A deletion is a revision too, a tombstone, and what
follows it is a new life: version 1, a new creation. A read names a revision and gets the store as it was
then, until a compaction forbids it. A fresh store is at revision 1. The revision never goes back, and moves
for changes of keys alone.

Two halves
----------
- *Memory* (`key_index`, `store`, `range`) answers clients: for each key the newest pair, as the bytes that
  a response needs, and the numbers of its older revisions. `pair` reads such bytes. `children` sees the keys
  as a tree.
- *Disk* (`tables`, `schema`) has a row for each revision ever made and not compacted: the old values, which
  memory does not hold. It serves SQL, and is what a member starts from. Rows on their way there are `staged`;
  `table_file`, `current_file` and `generations` say which file counts while a new one takes its place.

`rows` is the contract between them. Memory hands out a `flush` from time to time, with the index of the log
entry up to which it is complete, and the tables store it in one transaction; `loading` reads it again. What
a crash loses is in the log. When a read of an old revision needs a value, memory knows which rows it wants
(`Point`s), and asks for all of them in one call.

A key changes at most once in a main revision (`machine.validate`). So (key, main) names a row, and a key's
history in memory is one number a revision.

Every member does for every put what is here, and most of that time is spent waiting for memory. So the
stored pair is the only object that a put leaves behind. What the state hash and the watchers need of it is
packed with the other changes of its entry (`change`), and its row is appended to `columns`.

Compacting at revision R keeps, for each key, the newest revision at or below R unless that is a tombstone,
and all above R. Reads below R fail from then on. In memory, what has become unreachable is dropped piece by
piece with the entries that follow, by a queue of changes, so it costs what is dropped, not what is kept.
Reads do not see the difference, so members need not be in step. On disk, `rewrite` copies what is left into
a new file when that is worth it (`space`).

`events` reads the past for watchers, `feed` for the history actor, both in `pieces`. A `snapshot` brings a
lagging member back: `export` writes it, `install` takes it over.

`kv_hash` gives one number for a revision, equal on all members that hold the same keys at it.
`verification` reads everything from the disk again, bit by bit, in the background.

What it leaves out
------------------
Who is told of changes: `Store.end_entry` gives those of an entry, `Tables.events` and `Tables.feed` older
ones. Which leases there are, and when they end: a pair carries the id of its lease, and the index finds the
pairs by it.
"""
