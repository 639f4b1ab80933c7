"""The hand-written parts of the blocking client: those with sockets and threads."""
