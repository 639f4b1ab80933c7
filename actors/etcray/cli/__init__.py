"""The `etcray` command. `etcray --help` lists its subcommands; the manual is in `actors/docs/`.

Guarantees
----------
- Exit codes: 0 on success, 1 if the operation failed, 2 for an invalid command line. An error is one message
  on standard error that says what to do.
- A command that a signal or a closed pipe cuts short exits with 128 plus the signal's number, unless its job
  is to run until it is stopped.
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
    main            the application; it declares only the command that is called
    summaries       the groups and summaries of commands in `etcray --help`
    option_classes  groups of options as one parameter
    options         shared options; `client_options` has endpoints, TLS and credentials
    auth            users, roles and authentication; `passwords` prompts for and masks passwords
    interrupts      signal handling and the exit code of a command that is cut short
    unreachable     the diagnosis after the error of a command that cannot reach its cluster
    output          printing bytes, text and JSON
    cluster/        up, down, list, status, config, console, logs and top
    keys/           get, put, del, compact, txn, watch, leases, locks, elections, queues and maps
    history/        SQL and the commands that read or manage the history
    operations/     membership, restart, backup, migrate, recover and delete

Importing `main` imports neither Ray nor DuckDB, which would take longer than a whole `get`.

Adding a command
----------------
Declare it with `@app.command()`, as `operations.backup_commands` does, and import its implementation inside
the function. List its name in `main.MODULES`, and its summary in `summaries`. Raise `OptionsError` for wrong
usage and a `ClusterError` for a failure. Other packages use the entry-point group `etcray.commands`.
"""
