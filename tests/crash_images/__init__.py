"""Crash images: a member must start on any state of its files that a power loss can leave.

A process crash loses nothing that was written, but a power loss does. Between two fsyncs the disk may hold
any part of the writes: none, all, a later write without an earlier one, a torn write, zeros where a file had
just grown, or a file without its directory entry. `kill -9` produces none of these.

How it works
------------
1. `workload` runs three real members in one process: writes, compactions, checkpoints, rewrites, elections, a
   clean restart and a snapshot install. The preloaded `recorder.c` records every call that changes a file in
   the first member's directory, with its bytes, in the order in which the calls took effect. It also records
   the member's *promises*: each vote and acknowledgement just before it is sent, and each applied entry.
2. `journal` reads that record, and `disk` replays it on a model of a file system. A file's bytes are durable
   after fsync or fdatasync of the file, and its name after fsync of its directory.
3. Between any two calls, `disk` produces these images: everything; only what was synced; everything except
   one unsynced write; the last write torn at a multiple of 512 bytes; zeros instead of the last write; all
   bytes but no unsynced name.
4. `check` opens the member on the image with the production code. It must start, its term and vote must not
   be older than promised, its log must hold every acknowledged entry, and its state after applying them must
   equal the cluster's state at that index. Refusals to start are counted; each must name the directory, the
   problem and the remedy.

`python -m tests.crash_images --images 10000 --jobs 2` prints the counts; pytest runs a sample.

Out of scope
------------
The ordering guarantees of particular file systems: the model is stricter than ext4, which would not lose the
name of a synced file. Corruption of bytes that were synced long ago: `tests/storage` flips bits.

The method is that of ALICE (Pillai and others, OSDI 2014).
"""
