"""MVCC: every key with all its revisions, in memory and on disk.

Nothing is overwritten. Each command or transaction that changes keys creates one new *main revision*; its
changes are numbered by *sub revision*. A deletion is a revision too, a tombstone, and the next put creates
the key again with version 1. A read at a revision sees the store as it was then, until that revision is
compacted. A new store is at revision 1. The revision never decreases, and only changes of keys advance it.

    memory/     answers clients. For each key it holds the newest pair, serialized as a response needs it,
                and the numbers of its older revisions. A bounded cache decides which pairs include their
                value; the others are references to their rows (`pair`)
    tables/     a DuckDB row, with the value, for each revision that is not compacted. A member starts
                from these, and they serve old revisions, watchers and the history. `tables.snapshots` turns
                them into a stream or a file, for lagging members and `snapshot save`

`rows` is the contract between memory and tables. Memory periodically hands out a `flush`, with the index of
the last log entry that it includes, and the tables store it in one transaction. What a crash loses is
replayed from the log. A read asks the tables for many rows (`Point`s) in one call.

A key changes at most once in a main revision (`machine.validate`). So (key, main) identifies a row, and a
key's history in memory is one number per revision.

Every member runs this code for every put, and memory latency dominates its cost. So the stored pair is the
only long-lived object that a put allocates. The data for the state hash and the watchers is packed with the
other changes of its entry (`memory.change`), and its row is appended to `columns`.

Compacting at revision R keeps all revisions above R and, for each key, the newest at or below R unless that
is a tombstone. Reads below R fail from then on. Memory drops unreachable revisions in small steps, with each
entry and in between, at a cost proportional to what is dropped. Reads cannot see that, so members need not be
in step. On disk, `tables.space` counts the live bytes exactly, for the quota, and decides when
`tables.rewrite` copies them into a new file.

This package does not notify watchers: `Store.end_entry` returns the changes of an entry, and `Tables.events`
and `Tables.feed` older ones. Nor does it expire leases: a pair carries its lease's ID, and the index finds
the pairs by it.
"""
