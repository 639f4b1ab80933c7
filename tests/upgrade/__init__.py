"""Checks what this version promises: the API and the processes of one release, and the data of all.

The release (`releases.RELEASED`) has three files:

`offered_by_COMMIT.txt` is what its manual shows (`surface`): names, parameters with their defaults, commands,
options, HTTP routes, metrics with their types and labels, SQL tables and columns.

`spoken_by_COMMIT.txt` has every field of every message between its processes (`messages`), nested ones
included. Members of two versions serve together during an upgrade, so messages may only grow.

`sent_by_COMMIT.txt` has the names by which its processes ask one another for a class or a function (`sent`).

Every release has two, which are kept for good:

`pickled_by_COMMIT.txt` has a pickle of each public class that can be pickled without a server (`pickles`).

`stored_by_COMMIT.tar.xz` is the data directory of three members after SIGKILL (`stored`): journals, segments,
defragmented tables, a compaction, leases and a history. That of 8399d82 has a DuckDB write-ahead log and
history parts; that of 7824fbb has users, a TLS certificate, a prefix quota, an audit log and backups; that of
2d906fa4 also has an export, and maps, queues and the other objects of Ray programs in use (`objects`); that
of 7ee6ab99 also has a job in files; that of 6536c051 also has deadlines, and tasks in each state. Its
`expected.json` has the responses that clients got. f40fae55 is no release, and has only this file: the same
data at cluster version 7.

A recorded file changes only to gain a name that the recording missed; a new release adds its own.
"""
