"""The in-memory half of MVCC, which answers clients.

`store` applies changes to the `key_index`, and `cache` decides which values stay in memory. `change` packs
an entry's changes for watchers. `range` answers a RangeRequest, and `children` presents the keys as a tree.
`references` lets a response omit values until it is sent, and `listing` cuts a large one into pieces.
`old_ranges` serves many ranges of earlier revisions at once. `freeable` counts what a compaction would free.
"""
