# etcray: pure
"""The view `attempts`, in plain SQL: each delivery of a queue's item.

The keys are those of `client.objects.queue_items`. An attempt is an item's stay below `active/LEASE/CLAIM/`,
first in a pack and then perhaps under a key of its own. Its outcome is what the revision that ends it writes
for the item. An acknowledgement may write nothing, so that outcome needs the whole revision: outside a gap,
and for a user who may read the whole queue.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from etcray_storage.history.horizons import Interval
from etcray_storage.protocol.own_keys import QUEUES
from etcray_storage.query.views.prefix_macros import blob

_PACK: Final = r"^(0[0-8]-|)([0-9]{19})(-[0-9a-f]+)\+([0-9]{1,3})$"
_NAME: Final = "^(?:0[0-8]-)?([0-9]{19})-[0-9a-f]+"


def _unescaped(text: str) -> str:
    return f"replace(replace(replace({text}, '%2F', '/'), '%2B', '+'), '%25', '%')"


# Values end here, so that no join has them. `fields` is NULL for a value that is erased, or is not JSON.
_CHANGES: Final = """SELECT queue, place, delivery, name, main, tombstone, time_ms,
        fields IS NOT NULL AS has_value, fields[2] AS state, left(fields[3], 10_000) AS error,
        CASE WHEN has_value THEN coalesce(try_cast(fields[1] AS BIGINT), 0) END AS attempt
    FROM (SELECT parts[4] AS queue, parts[5] AS place, parts[-1] AS name, main, tombstone,
              CASE WHEN place = 'active' THEN parts[6] || '/' || parts[7] END AS delivery,
              CASE WHEN {is_on_time} THEN time_ms END AS time_ms,
              CASE WHEN NOT tombstone
                  THEN try(json_extract_string(decode(value), ['attempts', 'state', 'error'])) END AS fields
          FROM (SELECT *, string_split(key_text, '/') AS parts FROM store.rows WHERE {keys})
          WHERE place = 'active' AND len(parts) = 8 OR place = 'owners' AND tombstone
              OR place IN ('ready', 'scheduled', 'dead', 'tasks') AND NOT tombstone)"""

_ITEMS: Final = f"""SELECT * EXCLUDE (name, pack, position), pack.size <> '' AS is_packed,
        CASE WHEN is_packed
            THEN pack.level || lpad((pack.stamp::HUGEINT + position)::VARCHAR, 19, '0') || pack.suffix
            ELSE name END AS name
    FROM (SELECT *, unnest(range(coalesce(try_cast(pack.size AS BIGINT), 1))) AS position
          FROM (SELECT *, regexp_extract(name, '{_PACK}', ['level', 'stamp', 'suffix', 'size']) AS pack
                FROM ({{changes}})))"""

# A gap may record the deletion of a pack after the end of one of its items, so the item's own key decides.
_DELIVERIES: Final = f"""SELECT queue, delivery, name, encode('{QUEUES.decode()}' || queue || '/') AS prefix,
        split_part(delivery, '/', 1) AS consumer, regexp_replace(name, '{_NAME}~', '') AS escaped_id,
        max(attempt) AS attempt, min(struct_pack(main, time_ms)) FILTER (NOT tombstone) AS claim,
        arg_max(struct_pack(main, time_ms, tombstone), (NOT is_packed, main)) AS newest
    FROM items WHERE place = 'active' GROUP BY queue, delivery, name HAVING claim IS NOT NULL"""

_ENDED: Final = """SELECT d.*, store.gap_set_of(prefix) AS gap_set,
        NOT store.is_in_gap(gap_set, claim.main) AS has_start,
        newest.tombstone AND NOT store.is_in_gap(gap_set, newest.main) AS has_end,
        CASE WHEN NOT newest.tombstone THEN 'running' WHEN NOT has_end THEN NULL
            WHEN moved.place = 'dead' THEN 'failed'
            WHEN moved.place IS NOT NULL THEN
                CASE WHEN moved.attempt < d.attempt THEN 'released'
                    WHEN moved.attempt >= d.attempt THEN 'failed' END
            WHEN record.state IN ('done', 'failed', 'cancelled') THEN record.state
            WHEN owner.name IS NOT NULL THEN 'deleted'
            WHEN coalesce(record.has_value, true) AND store.is_readable(prefix) THEN 'done' END AS outcome,
        CASE WHEN outcome = 'failed' THEN coalesce(moved.error, record.error, if(moved.has_value, '', NULL))
            END AS error,
        CASE WHEN outcome IS NOT NULL THEN outcome = 'failed' AND coalesce(moved.place, 'dead') = 'dead'
            END AS is_dead_letter
    FROM deliveries d
    LEFT JOIN (FROM items WHERE place IN ('ready', 'scheduled', 'dead')) moved
        ON moved.queue = d.queue AND moved.name = d.name AND moved.main = newest.main
    LEFT JOIN (FROM items WHERE place = 'tasks') record
        ON record.queue = d.queue AND record.name = escaped_id AND record.main = newest.main
    LEFT JOIN (FROM items WHERE place = 'owners') owner
        ON owner.queue = d.queue AND owner.name = consumer AND owner.main = newest.main"""

_COLUMNS: Final = f"""{_unescaped("queue")} AS queue, {_unescaped("escaped_id")} AS id, attempt,
    CASE WHEN has_start THEN make_timestamptz(claim.time_ms * 1000) END AS started_at,
    CASE WHEN has_end THEN make_timestamptz(newest.time_ms * 1000) END AS ended_at,
    to_milliseconds(epoch_ms(ended_at) - epoch_ms(started_at)) AS duration, outcome, error, is_dead_letter,
    make_timestamptz(try_cast(regexp_extract(name, '{_NAME}', 1) AS BIGINT) // 1000) AS due_at, consumer,
    CASE WHEN has_start THEN claim.main END AS start_revision,
    CASE WHEN has_end THEN newest.main END AS end_revision"""


def statement(keys: Sequence[Interval], is_on_time: str) -> str:
    """The view has only the queues in these ranges of keys, which lie below `QUEUES`. `is_on_time` is the
    condition that a row has the time of its commit."""
    ranges = " OR ".join(f"key >= {blob(start)} AND key < {blob(end)}" for start, end in keys)
    if keys:  # DuckDB skips row groups only by bounds that hold for all rows
        first, last = min(start for start, _ in keys), max(end for _, end in keys)
        ranges = f"key >= {blob(first)} AND key < {blob(last)} AND ({ranges})"
    changes = _CHANGES.format(keys=ranges or "false", is_on_time=is_on_time)
    return f"""CREATE VIEW attempts AS
        WITH items AS MATERIALIZED ({_ITEMS.replace("{changes}", changes)}), deliveries AS ({_DELIVERIES})
        SELECT {_COLUMNS} FROM ({_ENDED})"""
