"""The `etcray` command: `etcray --help` lists its parts; the manual is in `actors/docs/`.

What it promises
----------------
- Exit codes: 0 done, 1 the operation failed, 2 the command line makes no sense. Errors go to standard
  error, as one message that says what to do.
- With `--json`, standard output holds JSON and nothing else: one object, or for `up` one for each change.
  Keys and values are text where they are UTF-8; otherwise the text is null and the bytes are in
  `key_base64` and `value_base64`.
- `watch`, `lease keep-alive`, `lock` and `elect` go on until Ctrl-C or SIGTERM, which is no error: what was
  held is released, and the exit code is 0. `lock` with a command ends with the command's exit code, and
  stops the command if the lock is lost. A watch that the server ended is an error, code 1.
- Without `--json`, the commands for keys, leases, locks and elections print what etcdctl prints, bytes
  unchanged, so that scripts can swap one for the other. Only a terminal does not get the control characters
  of keys and values: it would obey them (`etcray.terminal`). `get --count-only` prints the count, where
  etcdctl needs `-w fields`.
- These commands are plain etcd clients: they need endpoints, not Ray, and work with a real etcd as well.

How it is built
---------------
    main         the command line; each command imports what it needs. Where that is much, names, options and
                 help are beside it: `kv_commands`, `history_commands`, `log_commands`, `backup_commands`
    option_classes  how several options are one parameter of a command; `options` that many have,
                 `client_options`: endpoints, certificates, and who asks; `up_options`: those of `up`
    kv           get, put, del and txn: options to requests, results to output
    watch        one watch, or many in a dialogue; a command for each event
    lease, lock  leases; locks and elections. `queue`: work queues
    users        users, roles and auth; `passwords` on their way from a person
    interrupts   what goes on until it is told to stop
    txn_grammar  etcdctl's little language for transactions
    output       bytes, text and JSON
    up           a cluster in the foreground or the background
    configuration where options of `up` come from; `etcd_flags` are etcd's names for them; `config_commands`
                 shows them
    screen       what `up` shows: a live table on a terminal, lines elsewhere, or JSON
    clusters     status and down; `console` opens the page of a gateway
    logs         what happened, from the logs of all actors
    member       changes of the membership
    top          which prefixes grow
    backups      one now, and whether those that there are are whole
    migration    the output of `etcray migrate`; `migration_commands` has its options
    recover      a lost majority, offline
    sql          one query; `sql_prompt` many; `tables` prints results in every format
    history      log and diff; `history_export`, `history_prune`,
                 `history_restore`, `history_status`

Importing `main` imports neither Ray nor DuckDB: a `get` is over before Ray would have been imported.

What it leaves out
------------------
etcdctl's own exit codes (5 for a cancelled watch, 128 for a bad command line).
"""
