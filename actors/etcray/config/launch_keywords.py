"""The names of the options of `Cluster.launch`, for type checkers, which cannot read the table of options."""

from __future__ import annotations

from typing import TypedDict


class LaunchKeywords(TypedDict, total=False):
    """Each takes a Python value or its flag's text, and is checked at the launch."""

    must_exist: object
    cluster_id: object
    runtime_env: object
    dashboard: object
    replicas: object
    replace_after: object
    members_on: object
    wait_for_nodes: object
    gateways_on: object
    leader_on: object
    zone_label: object
    gateway_idle_timeout: object
    advertise_client_urls: object
    listen_client_http_urls: object
    listen_metrics_urls: object
    listen_sql: object
    max_txn_ops: object
    max_request_bytes: object
    watch_progress_notify_interval: object
    transport: object
    transport_ports: object
    durability: object
    heartbeat_interval: object
    election_timeout: object
    tune: object
    cluster_version: object
    hold_cluster_version: object
    gateways_in: object
    quota_backend_bytes: object
    cache_bytes: object
    quota_prefix: object
    auto_compaction_mode: object
    auto_compaction_retention: object
    history: object
    history_replicas: object
    history_retention_seconds: object
    history_retention_revisions: object
    history_retention_bytes: object
    history_redact: object
    follow: object
    follow_cacert: object
    follow_cert: object
    follow_key: object
    follow_user: object
    follow_password_file: object
    follow_drop_values: object
    follow_catch_up: object
    sql_memory_bytes: object
    sql_spill_bytes: object
    sql_threads: object
    sql_time_limit: object
    audit: object
    auto_restore: object
    take_over: object
    from_snapshot: object
    from_backup: object
    at: object
    at_revision: object
    bump_revision: object
    mark_compacted: object
    accept_data_loss: object
    cert_file: object
    key_file: object
    trusted_ca_file: object
    client_cert_auth: object
    client_cert_allowed_hostname: object
    client_crl_file: object
    auto_tls: object
    tls_min_version: object
    tls_max_version: object
    cipher_suites: object
    client_cert_file: object
    client_key_file: object
    auth_token: object
    auth_token_ttl: object
    bcrypt_cost: object
    cors: object
    history_retention_age: object
    backup_dir: object
    backup_every: object
    backup_keep: object
    backup_continuous: object
    client_tls: object
    client_auth: object
    backups: object
