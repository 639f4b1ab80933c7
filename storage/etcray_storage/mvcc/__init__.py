"""MVCC: every key with all its revisions, in memory and on disk.

What it promises
----------------
Nothing is overwritten. Each command or transaction that changes keys makes one new *main revision*; its
changes are numbered by *sub revision*. A deletion is a revision too, a tombstone, and the next put creates
the key again with version 1. A read at a revision sees the store as it was then, until that revision is
compacted. A new store is at revision 1. The revision never decreases, and only changes of keys advance it.

Memory and disk
---------------
- *Memory* (`key_index`, `store`, `range`) answers clients. For each key it holds the newest pair, serialized
  as a response needs it, and the numbers of its older revisions. A bounded `cache` decides which pairs
  include their value; the others are references to their rows (`pair`), which may also stand in for pairs in
  a response until it is sent (`references`); `listing` cuts a large one into pieces. `children` presents the
  keys as a tree.
- *Disk* (`tables`, `schema`, `layout`) has a row with the value for each revision that is not compacted;
  `lookup` reads single ones. A member starts from it. Rows that wait to be written are `staged`;
  `table_file`, `current_file` and `generations` decide which file is current while a new one replaces it.

`rows` is the contract between them. Memory periodically hands out a `flush`, with the index of the last log
entry that it includes, and the tables store it in one transaction; `loading` reads it back. What a crash
loses is replayed from the log. A read asks the tables for many rows (`Point`s) in one call.

A key changes at most once in a main revision (`machine.validate`). So (key, main) identifies a row, and a
key's history in memory is one number per revision.

Every member runs this code for every put, and memory latency dominates its cost. So the stored pair is the
only object that a put allocates for good. What the state hash and the watchers need is packed with the other
changes of its entry (`change`), and its row is appended to `columns`.

Compacting at revision R keeps all revisions above R and, for each key, the newest at or below R unless that
is a tombstone. Reads below R fail from then on. Memory drops unreachable revisions incrementally as later
entries are applied, at a cost proportional to what is dropped. Reads cannot see that, so members need not be
in step. On disk, `space` counts the live bytes exactly, for the quota, and decides when `rewrite` copies them
into a new file.

`events` reads past revisions for watchers, `feed` for the history actor, both in `pieces`. A
`snapshot_stream` catches up a lagging member. A `snapshot` is the same as a file, for `snapshot save` and for
earlier cluster versions: `export` writes it, `install` loads it.

`kv_hash` hashes the keys at a revision, equally on all members. `verification` rereads everything from disk
incrementally, in the background.

What it leaves out
------------------
Notifying watchers: `Store.end_entry` returns the changes of an entry, `Tables.events` and `Tables.feed` older
ones. Leases and their expiry: a pair carries the id of its lease, and the index finds the pairs by it.
"""
