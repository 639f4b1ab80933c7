# etcray: pure
"""The view `locks`, in plain SQL: each request for a lock or a permit.

The protocols are `client.core.recipes` and `client.objects.permits`, and the values are `lock_holders`.

Nothing is written when a waiter gets a lock: its turn comes when the last older contender's key is deleted.
The view computes the earliest and the latest revision at which that can have been, and shows what both agree
on. They differ in three cases:

- etcd's clients wait for every older key below `NAME/`, and the Python client only for contenders. A key that
  names no holder may be from either.
- The turn came in a gap.
- The user may not read all keys below `NAME/`.

A waiter for a permit exchanges its key for a holder's key with the same lease, in one transaction. If a gap
hides whether the two keys are one request, only the holder's gets a row.

A row depends only on the gaps of the keys below its lock's or semaphore's prefix. The column `gap_set`
numbers these gaps for the macros.

A key has one value in the life of a lock, and that is empty or names a holder. Other keys of the same form
are elections or registrations. They get no row, but locks wait for them.
"""

from __future__ import annotations

from typing import Final

from etcray_storage.protocol import deadlines, lock_holders
from etcray_storage.query.views.prefix_macros import blob

ROWS_BELOW: Final = "store.rows SEMI JOIN keys_below USING (key)"
"""The FROM clause over which the caller of `statements` defines the lifetimes."""

_HOLDER_BYTES_MAX: Final = 4_096
_NEVER: Final = (1 << 63) - 1
_SEMAPHORE_KEY: Final = "^(/etcray/semaphores/[^/]+/)(holders|clients|waiters)/[0-9a-f-]+$"


def _ends_with(name: str) -> str:
    return f"key[-length({name}) - 1:] = encode('/' || {name})"


_HEX_LEASE: Final = "format('{:x}', lease)"
_HAS_LEASE: Final = (
    f"lease <> 0 AND lease NOT BETWEEN {deadlines.at(0)} AND {deadlines.at(deadlines.TIME_MS_MAX)}"
)
_NAMES_HOLDER: Final = f"""(value[:{len(lock_holders.BEGINNING)}] = {blob(lock_holders.BEGINNING)}
    AND octet_length(value) <= {_HOLDER_BYTES_MAX})"""

# The puts of keys that have the form of a lock's or a semaphore's. Values end here, so that no join has them.
_PUTS: Final = f"""SELECT key, main, create_revision, version, lease, role, store.user_of(author) AS author,
        CASE WHEN role = 'lock' THEN key[:-own_name_length - 1]
            ELSE encode(regexp_extract(key_text, '{_SEMAPHORE_KEY}', 1)) END AS prefix,
        CASE WHEN {_NAMES_HOLDER} THEN try_cast(try(decode(value)) AS JSON) END AS holder,
        value IS NULL AS is_erased
    FROM (SELECT *, CASE WHEN {_ends_with(_HEX_LEASE)} THEN length({_HEX_LEASE})
                    WHEN {_ends_with("lease::VARCHAR")} THEN length(lease::VARCHAR) END AS own_name_length,
              coalesce(nullif(regexp_extract(key_text, '{_SEMAPHORE_KEY}', 2), ''), 'lock') AS role
          FROM store.rows WHERE {_HAS_LEASE})
    WHERE role <> 'lock' OR own_name_length IS NOT NULL AND (
        {_NAMES_HOLDER} OR coalesce(octet_length(value), 0) = 0 AND key[:8] <> '/etcray/'::BLOB)"""

# A join by ranges of keys would take time in proportion to the product of keys and locks.
_KEYS_BELOW: Final = """FROM (SELECT key[:size] AS prefix, key FROM (SELECT DISTINCT key FROM store.rows),
        (SELECT DISTINCT octet_length(prefix) AS size FROM puts) WHERE size <= octet_length(key))
    SEMI JOIN puts USING (prefix)"""

# A life whose deletion fell into a gap has ended before the key's next life.
_LIVES: Final = f"""SELECT *, coalesce(delete_revision,
        lead(create_revision) OVER (PARTITION BY key ORDER BY create_revision), {_NEVER}) AS gone
    FROM ({{lifetimes}})"""

_REST: Final = "try(decode(key[octet_length(prefix) + 1:]))"
_IS_CONTENDER: Final = f"""{_HAS_LEASE} AND ({_REST} IN ({_HEX_LEASE}, lease::VARCHAR)
    OR regexp_full_match({_REST}, '[0-9a-f]{{8,16}}'))"""

_QUEUES: Final = f"""SELECT *,
        max(CASE WHEN {_IS_CONTENDER} THEN struct_pack(gone, deleted_at) END) OVER older AS last_contender,
        max(gone) OVER older AS all_gone
    FROM lives JOIN keys_below USING (key)
    WINDOW older AS (PARTITION BY prefix ORDER BY create_revision
        RANGE BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)"""

_LOCKS: Final = f"""SELECT CASE WHEN NOT is_erased THEN 'lock' END AS kind, try(decode(prefix[:-2])) AS name,
        holder, author, holder IS NOT NULL AS is_certain, key, key_text, lease, create_revision, gone,
        deleted_at, lease_expired, gap_set, create_revision AS request_revision, created_at AS requested_at,
        CASE WHEN latest < gone THEN true
            WHEN earliest > store.known_from(gap_set, gone)
                OR earliest = gone AND NOT store.is_in_gap(gap_set, gone) THEN false
            END AS is_acquired,
        CASE WHEN earliest = latest AND (NOT store.is_in_gap(gap_set, earliest) OR earliest = create_revision)
            THEN earliest END AS turn,
        CASE WHEN earliest = create_revision THEN created_at ELSE last_contender.deleted_at END AS turn_at
    FROM (SELECT *, greatest(create_revision, last_contender.gone) AS earliest,
              CASE WHEN NOT store.is_readable(prefix) THEN {_NEVER}
                  ELSE store.known_from(gap_set,
                      CASE WHEN holder IS NULL THEN greatest(create_revision, all_gone) ELSE earliest END)
                  END AS latest
          FROM queues JOIN (SELECT * EXCLUDE (lease) FROM puts WHERE role = 'lock')
              USING (prefix, key, create_revision)
          WHERE writes = 1)"""

# A waiter of clients up to 3668e8d9 marked its turn with a second put.
_APPLICANTS: Final = """SELECT *, store.is_readable(prefix) AS is_readable,
        coalesce(second_put, gone) AS left_queue,
        CASE WHEN second_put IS NULL AND lease_expired IS NULL AND store.is_in_gap(gap_set, gone)
            THEN store.known_from(gap_set, gone) END AS hidden_until
    FROM lives JOIN (SELECT * EXCLUDE (lease) FROM puts WHERE role <> 'lock' AND version = 1)
        USING (key, create_revision)
    LEFT JOIN (SELECT key, create_revision, main AS second_put FROM puts WHERE version = 2)
        USING (key, create_revision)"""

_OF_LAST_KEY: Final = ", ".join(
    f"CASE WHEN h.key IS NULL THEN w.{column} ELSE h.{column} END AS {column}"
    for column in ("key", "key_text", "lease", "create_revision", "gone", "deleted_at", "lease_expired")
)

_PERMITS: Final = f"""SELECT 'permit' AS kind,
        replace(replace(split_part(decode(coalesce(h.prefix, w.prefix)), '/', 4), '%2F', '/'), '%25', '%')
            AS name,
        coalesce(c.holder, w.holder) AS holder, coalesce(h.author, w.author) AS author, true AS is_certain,
        {_OF_LAST_KEY}, coalesce(h.gap_set, w.gap_set) AS gap_set,
        CASE WHEN w.key IS NOT NULL THEN w.create_revision
            WHEN h.is_readable AND NOT store.is_in_gap(h.gap_set, h.main) THEN h.main END AS request_revision,
        CASE WHEN w.key IS NOT NULL THEN w.created_at
            WHEN request_revision IS NOT NULL THEN h.created_at END AS requested_at,
        CASE WHEN h.key IS NOT NULL THEN true WHEN w.writes > 1 THEN NULL
            WHEN w.gone = {_NEVER} OR w.is_readable AND NOT store.is_in_gap(w.gap_set, w.gone) THEN false
            END AS is_acquired,
        h.main AS turn, h.created_at AS turn_at
    FROM (FROM applicants WHERE role = 'holders') h
    LEFT JOIN (FROM puts WHERE role = 'clients') c
        ON c.prefix = h.prefix AND c.lease = h.lease AND c.main = h.main
    FULL JOIN (FROM (FROM applicants WHERE role = 'waiters')
               ANTI JOIN (SELECT prefix, lease, store.known_from(gap_set, main) AS hidden_until
                          FROM puts WHERE role = 'holders') USING (prefix, lease, hidden_until)) w
        ON w.prefix = h.prefix AND w.lease = h.lease AND w.left_queue = h.main"""

_ENDED: Final = f"""SELECT *, gone <> {_NEVER} AND NOT store.is_in_gap(gap_set, gone) AS has_known_end
    FROM (FROM lock_requests UNION ALL BY NAME FROM permit_requests)
    LEFT JOIN (SELECT key, main AS gone, store.user_of(author) AS deleter
               FROM {ROWS_BELOW} WHERE tombstone) USING (key, gone)"""

_COLUMNS: Final = f"""kind, name, holder->>'host' AS host, try_cast(holder->>'pid' AS BIGINT) AS pid, author,
    CASE WHEN NOT is_acquired THEN CASE WHEN gone = {_NEVER} THEN 'waiting' ELSE 'gave up' END
        WHEN is_acquired THEN CASE WHEN gone = {_NEVER} THEN 'held'
            WHEN NOT has_known_end OR lease_expired IS NULL THEN NULL
            WHEN lease_expired OR nullif(author, '') <> nullif(deleter, '') THEN 'lost' ELSE 'released' END
        END AS outcome,
    requested_at, CASE WHEN is_acquired AND turn IS NOT NULL THEN turn_at END AS acquired_at,
    CASE WHEN has_known_end THEN deleted_at END AS ended_at,
    to_milliseconds(epoch_ms(CASE WHEN NOT is_acquired THEN ended_at ELSE acquired_at END)
        - epoch_ms(requested_at)) AS wait,
    to_milliseconds(epoch_ms(ended_at) - epoch_ms(acquired_at)) AS duration,
    request_revision, CASE WHEN is_acquired THEN turn END AS acquire_revision,
    CASE WHEN has_known_end THEN gone END AS end_revision,
    CASE WHEN is_acquired THEN create_revision END AS fencing_token,
    key, key_text, lease, CASE WHEN has_known_end THEN ended.lease_expired END AS lease_expired, is_certain"""


def statements(lifetimes: str, user: str) -> list[str]:
    """They need `prefix_macros`. `lifetimes` is the query of that view over `ROWS_BELOW`, and `user` is the
    expression that shows a row's `author`."""
    return [
        f"CREATE MACRO store.user_of(author) AS {user}",
        f"""CREATE VIEW locks AS
        WITH puts AS MATERIALIZED (SELECT *, store.gap_set_of(prefix) AS gap_set FROM ({_PUTS})),
            keys_below AS MATERIALIZED ({_KEYS_BELOW}),
            lives AS MATERIALIZED ({_LIVES.format(lifetimes=lifetimes)}), queues AS ({_QUEUES}),
            lock_requests AS ({_LOCKS}), applicants AS ({_APPLICANTS}), permit_requests AS ({_PERMITS})
        SELECT {_COLUMNS} FROM ({_ENDED}) AS ended""",
    ]
