"""The PostgreSQL wire protocol (`--listen-sql`): a second interface to the queries of `POST /sql`.

Guarantees
----------
Every statement that is not about the session itself takes the path of `/sql`: the members decide what the
user may read, and the history's sandbox checks and runs it. So permissions, limits and redaction are the
same, and this package decides nothing about them. The catalog that clients query is in the sandbox too.

Modules
-------
`server` accepts connections, starts TLS, logs users in and serves cancel requests. `session` then handles the
messages, which `stream` reads and `messages` encodes. `copying` has the formats of COPY.
`commands` recognizes SET, BEGIN, DECLARE and the like,
and `settings` holds what SET changes. `queries` passes the others on; `parameters` and `results` convert
values to and from PostgreSQL's formats, and `result_columns` does so for whole columns.

Why no library
--------------
- riffq 0.1 is a whole server in Rust, with its own listener, threads and TLS, so it would bypass the
  gateway's certificate reloading and limits on handshakes. Without a wheel it needs Rust and git.
- buenavista 0.5 has a thread for each connection and no TLS, and brings FastAPI and sqlglot.
- pygwire 0.2 fits an event loop, but only encodes and decodes messages, which is the small module `messages`
  here. It is a beta whose API may change with each minor version.

Types, the catalog and sessions are most of the work, and would be ours with pygwire too.

Out of scope
------------
Writes, COPY FROM, LISTEN, replication, and SCRAM, which needs a password hash other than etcd's bcrypt.
"""
