"""From options to a running cluster, and what that needs on this machine.

`launch` locks the cluster's directory and creates the supervisor, which creates everything else.

- Options: `option_table` declares each once, with `option_types`. `options` checks them, alone and against
  the stored cluster, and `reconfiguring` applies them to a running one. `upkeep` handles
  quota and compaction, `history_options` the history and its backups, `client_tls` certificates,
  `client_auth` passwords and tokens, `transports` the transport, `placement_options` the nodes; `settings`
  describes stored settings. `platforms` refuses systems other than Linux, `existing_data` an empty cluster in
  place of a stored one.
- `awaiting_nodes` waits for the Ray nodes that members need, and requests them from an autoscaler.
- `environments` checks that the nodes can run etcray, and ships it to them. `ray_client` launches through Ray
  Client. `listing` lists running clusters, and `survivors` finds members that have outlived their Ray head.
- Life cycle: `readiness` decides how long to wait for a start, and `systemd` reports it. `finding` locates a
  running cluster, and `cluster_membership` changes its members. `restarting` is the rolling restart,
  `restoring` creates a cluster from a snapshot or a backup, `backing_up` asks the history for a backup, and
  `recovery` continues from one member after the loss of a majority.
- Ray: `ray_connection` joins a Ray or starts one, with `ray_settings` that are restored afterwards, its files
  in `ray_directory`, and an `idle_agent` in place of Ray's unused agents. `ray_logs` bounds its logs.
  `ray_protection` warns about an unsecured joined Ray.
- `gateways` decides where gateways listen and what they advertise. `periodic` runs the repairs that keep run
  records and the files of Ray in place.
"""
