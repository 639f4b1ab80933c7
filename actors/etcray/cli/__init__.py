"""The `etcray` command. `etcray --help` lists its subcommands; the manual is in `actors/docs/`.

Guarantees
----------
- Exit codes: 0 on success, 1 if the operation failed, 2 for an invalid command line. An error is one message
  on standard error that says what to do.
- With `--json`, standard output has only JSON: one object, or for `up` one per change. Keys and values are
  strings if they are UTF-8; otherwise the string is null and the bytes are in `key_base64` and
  `value_base64`.
- `watch`, `lease keep-alive`, `lock` and `elect` run until Ctrl-C or SIGTERM, then release what they hold and
  exit with 0. `lock` with a command exits with the command's code, and stops the command if the lock is lost.
  A watch that the server ends exits with 1. etcdctl's codes 5 and 128 are not used.
- Without `--json`, the commands for keys, leases, locks and elections print exactly what etcdctl prints, so
  scripts can use either. Control characters are escaped only on a terminal (`etcray.support.terminal`). `get
  --count-only` prints the count, where etcdctl needs `-w fields`.
- These commands are plain etcd clients: they need endpoints, not Ray, and also work with a real etcd.

Modules
-------
    main         the application; each command imports its implementation when it runs. Declarations of larger
                 groups: `kv_commands`, `history_commands`, `log_commands`, `backup_commands`
    option_classes  groups of options as one parameter; `options`: shared options;
                 `client_options`: endpoints, TLS and credentials; `up_options`: those of `up`
    kv           get, put, del and txn; `txn_grammar` parses etcdctl's transaction syntax
    watch        one watch, or several interactively; runs a command per event
    lease, lock  leases; locks and elections. `queue`: work queues; `maps`: resumable jobs
    users        users, roles and auth; `passwords` prompts for and hides passwords
    interrupts   signal handling for commands that run until stopped
    output       printing bytes, text and JSON
    up           runs a cluster in the foreground or background; `screen` is its live output
    configuration  merges options, environment and file; `etcd_flags`: etcd's flags; `config_commands`
    clusters     status and down; `console` opens the web console
    logs, top    the merged event log; the busiest prefixes
    member       membership changes
    backups      makes and verifies backups
    migration    the output of `etcray migrate`; `migration_commands` has its options
    recover      offline recovery from the loss of a quorum
    sql          one query; `sql_prompt`: the interactive prompt; `tables` formats results
    history      log and diff; `history_export`, `history_restore`, `history_status`, `history_prune`,
                 `history_erase`, `history_follow`

Importing `main` imports neither Ray nor DuckDB, which would take longer than a whole `get`.
"""
