"""The tables of a results file."""

from __future__ import annotations

from typing import Final

_VERSION_1: Final = """
CREATE TABLE schema_version (version INTEGER NOT NULL);
INSERT INTO schema_version VALUES (1);
CREATE TABLE runs (
    run_id INTEGER NOT NULL,
    experiment VARCHAR NOT NULL,
    plan JSON NOT NULL,             -- what was asked: values of the variables, repetitions, seconds
    started_at TIMESTAMP NOT NULL,
    finished_at TIMESTAMP,          -- NULL: under way, or interrupted
    commit VARCHAR NOT NULL,        -- of the source, with "+changes" if it was not clean; or the version
    cpu_model VARCHAR NOT NULL,
    cpus INTEGER NOT NULL,
    memory_bytes BIGINT NOT NULL,
    kernel VARCHAR NOT NULL,
    load_average DOUBLE NOT NULL,   -- of the last minute, when the run began
    versions JSON NOT NULL,         -- of python, ray, duckdb, etcray, etcd ...; `code` hashes the files
    ray_nodes INTEGER NOT NULL      -- the most that a load has used
);
CREATE TABLE points (
    run_id INTEGER NOT NULL,
    point_id INTEGER NOT NULL,      -- in the order of the sweep, from 0
    variables JSON NOT NULL,
    error VARCHAR NOT NULL,         -- empty: done
    started_at TIMESTAMP NOT NULL,
    finished_at TIMESTAMP NOT NULL,
    load_average DOUBLE NOT NULL    -- of the last minute, when the point began
);
CREATE TABLE samples (
    run_id INTEGER NOT NULL,
    point_id INTEGER NOT NULL,
    repetition INTEGER NOT NULL,
    system VARCHAR NOT NULL,        -- etcd, etcray or simulated
    seconds DOUBLE NOT NULL,
    requests BIGINT NOT NULL,
    failures BIGINT NOT NULL,
    first_failure VARCHAR NOT NULL,
    requests_per_second DOUBLE NOT NULL,
    latency_ms_p50 DOUBLE,
    latency_ms_p90 DOUBLE,
    latency_ms_p99 DOUBLE,
    latency_ms_p999 DOUBLE,
    latency_ms_max DOUBLE,
    generator_cpu_seconds DOUBLE NOT NULL,
    log_entries BIGINT NOT NULL,    -- of Raft's log within the measured time
    histogram BLOB,                 -- every latency, as the load generator encodes it
    started_at TIMESTAMP NOT NULL
);
CREATE TABLE roles (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    role VARCHAR NOT NULL,
    processes INTEGER NOT NULL,
    cpu_seconds DOUBLE NOT NULL,    -- of all of them, within the measured time
    resident_bytes BIGINT NOT NULL  -- of all of them, at its end
);
CREATE TABLE series (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    at_seconds DOUBLE NOT NULL,     -- the beginning of the slice
    slice_seconds DOUBLE NOT NULL,
    requests BIGINT NOT NULL,
    failures BIGINT NOT NULL,
    latency_ms_max DOUBLE
);
CREATE TABLE events (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    at_seconds DOUBLE NOT NULL,
    name VARCHAR NOT NULL,
    detail VARCHAR NOT NULL
);
CREATE TABLE figures (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    name VARCHAR NOT NULL,          -- with its unit
    value DOUBLE NOT NULL
);
CREATE VIEW measurements AS
    SELECT runs.experiment, points.variables, samples.*
    FROM samples JOIN points USING (run_id, point_id) JOIN runs USING (run_id);
"""

_VERSION_2: Final = """
UPDATE schema_version SET version = 2;
CREATE TABLE IF NOT EXISTS conditions (  -- some files of version 1 have it
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    conditions JSON NOT NULL        -- by the names of `etcray experiment variables`
);
ALTER TABLE events ADD COLUMN members VARCHAR[] DEFAULT [];  -- those that a fault hit
CREATE TABLE raft_events (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    at_seconds DOUBLE NOT NULL,
    member VARCHAR NOT NULL,
    event VARCHAR NOT NULL,
    term BIGINT NOT NULL,
    role VARCHAR NOT NULL,          -- after the event
    peer VARCHAR NOT NULL,          -- empty: none
    index BIGINT NOT NULL,
    reason VARCHAR NOT NULL
);
CREATE TABLE messages (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    sent_seconds DOUBLE NOT NULL,
    received_seconds DOUBLE,        -- NULL: lost, or unknown
    sender VARCHAR NOT NULL,
    receiver VARCHAR NOT NULL,
    kind VARCHAR NOT NULL,
    term BIGINT NOT NULL,
    index BIGINT NOT NULL,
    entries INTEGER NOT NULL,
    bytes BIGINT NOT NULL,
    is_refusal BOOLEAN NOT NULL
);
CREATE TABLE lag (
    run_id INTEGER NOT NULL, point_id INTEGER NOT NULL, repetition INTEGER NOT NULL,
    at_seconds DOUBLE NOT NULL,
    member VARCHAR NOT NULL,
    entries BIGINT NOT NULL         -- of the leader's log, which the member has not acknowledged
);
"""

STEPS: Final = (_VERSION_1, _VERSION_2)
"""The statements that bring a file from each version to the next. An empty file has version 0."""
SCHEMA_VERSION: Final = len(STEPS)

RAFT_TABLES: Final = ("raft_events", "messages", "lag")
"""Each holds the field of a sample that has its name. Files of version 1 lack them."""
