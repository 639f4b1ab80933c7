/**
 * The Time area's SQL queries.
 */
import { endOfPrefix, toBytes, toText } from "../../shared/bytes.js";
import { sql } from "../../shared/calls.js";

/** @import { Base64 } from "../../shared/bytes.js" */
/** @import { Load } from "../../shared/tree.js" */

const BARS = 150;
const SLASH = 0x2f;
/** The most characters of a value that a list shows. */
const CHARACTERS_MAX = 200;
/** The most changed paths that a list shows for a JSON value that is longer than a line but not too large. */
const PATHS_MAX = 5;
const LINE_BYTES = 60;
const COMPARED_BYTES_MAX = 32_768;

/** SQL for a value as text: decoded if it is a Kubernetes object, NULL if it is binary. @param {string} column */
function shown(column) {
  return `CASE WHEN hex(${column}[:4]) = '6B387300' THEN ${column}_json::VARCHAR ELSE ${column}_text END`;
}

/**
 * @typedef {object} Extent
 * @property {number} first The oldest revision whose state is known.
 * @property {number} last
 * @property {number} begins The time of the oldest retained change, in milliseconds since 1970.
 * @property {number} ends
 * @property {{ writes: number, revision: number }[]} bars Equal spans of time; the newest revision of each, or of
 *   the one before if nothing was written.
 */

/** @param {AbortSignal} signal @returns {Promise<Extent>} */
export async function readExtent(signal) {
  const query = `
    WITH changes AS (SELECT mod_revision AS revision, epoch_ms(committed_at) AS ms FROM history),
      whole AS (SELECT min(ms) AS begins, max(ms) AS ends, max(revision) AS last FROM changes)
    SELECT least(floor((ms - begins) * ${BARS} / greatest(ends - begins, 1)), ${BARS - 1})::INTEGER AS bar,
      count(*) AS writes, max(revision) AS revision, any_value(begins), any_value(ends), any_value(last),
      (SELECT coalesce(max(last_revision) + 1, 1) FROM gaps WHERE first_revision <= 2)
    FROM changes, whole GROUP BY bar ORDER BY bar`;
  const { rows } = await sql(query, [], { signal });
  const [, , , begins = 0, ends = 0, last = 1, first = 1] = rows[0] ?? [];
  const found = new Map(rows.map(([bar, writes, revision]) => [bar, { writes, revision }]));
  let revision = first;
  const bars = Array.from({ length: BARS }, (_, bar) => {
    revision = found.get(bar)?.revision ?? revision;
    return { writes: found.get(bar)?.writes ?? 0, revision };
  });
  return { first, last, begins, ends, bars };
}

/** The newest revision at a time, or null if there was none yet. @param {Date} when @param {AbortSignal} signal */
export async function revisionAt(when, signal) {
  // A time in a gap is refused, and any other unknown one has a warning. The future is shown as the present.
  const { rows, warning } = await sql("SELECT nullif(revision_at(?), 1)", [when.toISOString()], { signal });
  if (warning && when.getTime() <= Date.now()) {
    throw new Error(warning);
  }
  return /** @type {number | null} */ (rows[0][0]);
}

/** The commit time of a revision, or of the last retained one before it. @param {number} revision @param {AbortSignal} signal */
export async function timeOf(revision, signal) {
  const query = "SELECT arg_max(committed_at, mod_revision) FROM history WHERE mod_revision <= ?";
  const { rows } = await sql(query, [revision], { signal });
  return /** @type {string | null} */ (rows[0][0]);
}

/**
 * Loads levels of the tree at a past revision. Keys that are not UTF-8 are split in hexadecimal, which is slower.
 * @param {() => number} revision
 * @param {AbortSignal} signal
 * @returns {Load}
 */
export function levelsAt(revision, signal) {
  const cut = (/** @type {string} */ rest, /** @type {string} */ pattern) =>
    `coalesce(nullif(regexp_extract(${rest}, '${pattern}'), ''), ${rest})`;
  const query = `
    WITH pairs AS (SELECT key, key_text, value, mod_revision FROM kv_at($revision) WHERE key >= $start AND ($is_open OR key < $end)),
      named AS (SELECT octet_length(key) + coalesce(octet_length(value), 0) AS size, mod_revision,
        CASE WHEN key_text IS NULL THEN key[:$bytes] || unhex(${cut("substr(hex(key), 2 * $bytes + 1)", "^(?:..)*?2F")})
          ELSE key[:$bytes] || encode(${cut("substr(key_text, $characters + 1)", "^[^/]*/")}) END AS name
        FROM pairs)
    SELECT name, count(*), sum(size)::BIGINT, max(mod_revision), (sum(count(*)) OVER ())::BIGINT
    FROM named GROUP BY name ORDER BY name LIMIT $limit`;
  return async (prefix, start, limit) => {
    const end = endOfPrefix(prefix);
    const at = revision();
    const { rows } = await sql(
      query,
      {
        revision: at,
        start: { base64: start || prefix },
        end: { base64: end },
        is_open: end === "AA==",
        bytes: toBytes(prefix).length,
        characters: [...(toText(prefix) ?? "")].length,
        limit: limit + 1,
      },
      { signal },
    );
    const children = rows.slice(0, limit).map(([name, keys, size, mod_revision]) => {
      const is_prefix = toBytes(name).indexOf(SLASH, toBytes(prefix).length) >= 0;
      return { name, keys, size, is_prefix, is_exact: true, mod_revision: is_prefix ? 0 : mod_revision };
    });
    return { revision: at, keys: rows[0]?.[4] ?? 0, children, next: rows[limit]?.[0] ?? "" };
  };
}

/**
 * @typedef {object} Version
 * @property {number} revision
 * @property {number} version
 * @property {"put" | "delete"} op
 * @property {string} time
 * @property {string | null} author Null in a copy of another cluster, whose times are those of arrival.
 * @property {number | null} size Null if the value was erased.
 * @property {string | null} begin The start of the value, if that is text or a Kubernetes object.
 * @property {boolean | null} isExpiry
 */

/**
 * The versions of a key, newest first.
 * @param {Base64} key
 * @param {number} before Only older ones; 0: all.
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<Version[]>}
 */
export async function versionsOf(key, before, limit, signal) {
  const query = `
    SELECT mod_revision, version, op, committed_at, author, octet_length(value),
      substr(${shown("value")}, 1, ${CHARACTERS_MAX}), lease_expired
    FROM history_of($key) WHERE $before = 0 OR mod_revision < $before ORDER BY mod_revision DESC LIMIT $limit`;
  const { rows } = await sql(query, { key: { base64: key }, before, limit }, { signal });
  return rows.map(([revision, version, op, time, author, size, begin, isExpiry]) => (
    { revision, version, op, time, author, size, begin, isExpiry }
  ));
}

/**
 * The value at a revision, and when it was written. Null if there was no such key; `value` is null if it was erased.
 * @param {Base64} key
 * @param {number} revision
 * @param {AbortSignal} signal
 * @returns {Promise<{ value: Base64 | null, revision: number } | null>}
 */
export async function valueAt(key, revision, signal) {
  // A change in a gap may have been kept. Without one, kv_at() refuses a revision whose state is unknown.
  const parameters = [{ base64: key }, revision];
  const change = "SELECT op, value, mod_revision FROM history_of(?) WHERE mod_revision = ?";
  const state = "SELECT 'put', value, mod_revision FROM kv_at($2) WHERE key = $1";
  const row = (await sql(change, parameters, { signal })).rows[0] ?? (await sql(state, parameters, { signal })).rows[0];
  const [op, value, written] = row ?? ["delete"];
  return op === "delete" ? null : { value, revision: written };
}

/**
 * @typedef {object} Changed
 * @property {Base64} key
 * @property {"added" | "removed" | "changed"} change
 * @property {Shown} before
 * @property {Shown} after
 * @property {[path: string, before: string | null, after: string | null][]} paths The first changed paths, if any.
 * @property {number} morePaths
 */
/** @typedef {{ size: number | null, begin: string | null }} Shown `size` is null if the value is absent or erased. */

/**
 * @param {Base64} prefix
 * @param {number} from
 * @param {number} to
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<{ changes: Changed[], counts: Record<string, number> }>}
 */
export async function changesOf(prefix, from, to, limit, signal) {
  const end = endOfPrefix(prefix);
  const query = `
    SELECT key, change, count(*) OVER (PARTITION BY change)
    FROM changes($from, $to) WHERE key >= $start AND ($is_open OR key < $end) ORDER BY key LIMIT $limit`;
  const parameters = { from, to, limit, start: { base64: prefix }, end: { base64: end }, is_open: end === "AA==" };
  const { rows } = await sql(query, parameters, { signal });
  return {
    changes: rows.length ? await valuesOf(rows[0][0], rows[rows.length - 1][0], from, to, signal) : [],
    counts: Object.fromEntries(rows.map(([, change, total]) => [change, total])),
  };
}

/**
 * A second query, so that only the listed keys are decoded and compared.
 * @param {Base64} first
 * @param {Base64} last
 * @param {number} from
 * @param {number} to
 * @param {AbortSignal} signal
 * @returns {Promise<Changed[]>}
 */
async function valuesOf(first, last, from, to, signal) {
  const cut = (/** @type {string} */ text) => `substr(${text}, 1, ${CHARACTERS_MAX})`;
  const query = `
    SELECT key, change, octet_length(old_value), ${cut(shown("old_value"))}, octet_length(new_value), ${cut(shown("new_value"))},
      list_transform(paths[:${PATHS_MAX}], lambda path:
        [path, ${cut("try(json_extract(old_value_json, path))")}, ${cut("try(json_extract(new_value_json, path))")}]), len(paths)
    FROM (SELECT *, CASE WHEN greatest(octet_length(old_value), octet_length(new_value)) BETWEEN ${LINE_BYTES} AND $compared
            THEN list_filter(changed_paths(old_value_json, new_value_json), lambda path:
              path NOT IN ('$', '$.metadata.resourceVersion') AND NOT starts_with(path, '$.metadata.managedFields')) END AS paths
          FROM changes($from, $to) WHERE key BETWEEN $first AND $last)
    ORDER BY key`;
  const ask = (/** @type {number} */ compared) =>
    sql(query, { from, to, compared, first: { base64: first }, last: { base64: last } }, { signal });
  // If the comparison runs out of memory, show the starts of the values instead.
  const { rows } = await ask(COMPARED_BYTES_MAX).catch((error) => (error.code === "out_of_memory" ? ask(0) : Promise.reject(error)));
  return rows.map(([key, change, oldSize, oldBegin, newSize, newBegin, paths, count]) => ({
    key,
    change,
    before: { size: oldSize, begin: oldBegin },
    after: { size: newSize, begin: newBegin },
    paths: paths ?? [],
    morePaths: Math.max(0, count - PATHS_MAX),
  }));
}
