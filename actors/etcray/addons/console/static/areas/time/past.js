/**
 * The Time area's SQL queries.
 */
import { endOfPrefix, fromBytes, nameOf, toBytes, toText } from "../../shared/bytes.js";
import { sql } from "../../shared/calls.js";
import { CallError } from "../../shared/gateway.js";

export const BARS = 150;
const SLASH = 0x2f;
/** The most prefixes of a name that `knownAt` tries. */
const PREFIXES_MAX = 8;

/**
 * @typedef {object} Extent
 * @property {number} first The oldest revision at which the state of all keys is known.
 * @property {number} last
 * @property {number} seen The newest revision. It is later than `last` if it changed only receipts.
 * @property {number} oldest The time of the oldest retained change, in milliseconds since 1970.
 * @property {number} newest
 * @property {number} begins The time at which the histogram begins.
 * @property {number} ends
 * @property {number[]} bars The number of writes in each of `BARS` equal spans of time.
 */

/** @param {(number | null)[]} zoom The times of the histogram's ends; null for those of the history. @param {AbortSignal} signal @returns {Promise<Extent>} */
export async function readExtent(zoom, signal) {
  const query = `
    WITH changes AS (SELECT mod_revision AS revision, epoch_ms(committed_at) AS ms FROM history),
      whole AS (SELECT min(ms) AS oldest, max(ms) AS newest, max(revision) AS last,
        coalesce($1::BIGINT, oldest) AS begins, coalesce($2::BIGINT, newest) AS ends FROM changes)
    SELECT CASE WHEN ms BETWEEN begins AND ends
        THEN least(floor((ms - begins) * ${BARS} / greatest(ends - begins, 1)), ${BARS - 1})::INTEGER END AS bar,
      count(*) AS writes, any_value(oldest), any_value(newest), any_value(begins), any_value(ends), any_value(last),
      (SELECT coalesce(max(last_revision) + 1, 1) FROM gaps WHERE first_revision <= 2)
    FROM changes, whole GROUP BY bar ORDER BY bar`;
  const { rows, revision } = await sql(query, zoom, { signal });
  const [, , oldest = 0, newest = 0, begins = 0, ends = 0, last = 1, first = 1] = rows[0] ?? [];
  const found = new Map(rows.map(([bar, writes]) => [bar, writes]));
  return { first, last, seen: revision, oldest, newest, begins, ends, bars: Array.from({ length: BARS }, (_, bar) => found.get(bar) ?? 0) };
}

/** @typedef {{ revision: number, ms: number }} Point */

/** @param {string} moment */
function isRevision(moment) {
  return /^\d+$/.test(moment);
}

/** A revision with its time, or a time with the newest revision then. @param {string} moment @param {Extent} extent @param {AbortSignal} signal @returns {Promise<Point>} */
export async function pointOf(moment, extent, signal) {
  if (!isRevision(moment)) {
    const query = "SELECT coalesce(max(mod_revision), 1), epoch_ms($1::TIMESTAMPTZ) FROM history WHERE committed_at <= $1::TIMESTAMPTZ";
    const { rows } = await sql(query, [moment], { signal }).catch((error) => {
      const isInvalid = error instanceof CallError && error.message.includes("Conversion Error");
      throw isInvalid ? new Error(`“${moment}” is not a revision or a time. Choose a range above, or write one like 42, now-1d or 2026-12-20 12:13.`) : error;
    });
    const [[revision, ms]] = rows;
    return { revision: Math.min(revision, extent.last), ms };
  }
  const revision = Math.min(Math.max(Number(moment), 1), extent.last);
  if (revision === 1 || revision === extent.last) {
    return { revision, ms: revision === 1 ? extent.oldest : extent.newest };
  }
  const query = "SELECT epoch_ms(committed_at) FROM history WHERE mod_revision <= ? ORDER BY mod_revision DESC LIMIT 1";
  return { revision, ms: (await sql(query, [revision], { signal })).rows[0]?.[0] ?? extent.oldest };
}

/**
 * A condition for the keys with a prefix, and its parameters. It is so plain that the server applies only the
 * retention of these keys.
 * @param {string} name What the parameters are named after. @param {Base64} prefix
 */
function keysUnder(name, prefix) {
  const [start, end] = [{ [name]: { base64: prefix } }, endOfPrefix(prefix)];
  return end === "AA=="
    ? { condition: `key >= $${name}`, bounds: start }
    : { condition: `key >= $${name} AND key < $${name}_end`, bounds: { ...start, [`${name}_end`]: { base64: end } } };
}

/**
 * The keys whose state is known at a revision or time, and what to tell the user. Retention may differ by prefix,
 * so `scope` is the shortest prefix of `name` that is known: empty for all keys, and null for none.
 * @param {string} moment @param {Base64} name @param {Extent} extent @param {AbortSignal} signal
 * @returns {Promise<{ text: string, scope: Base64 | null }>}
 */
export async function knownAt(moment, name, extent, signal) {
  const whole = await doubtOf(moment, "", extent, signal);
  if (whole.isKnown) {
    return { text: whole.text, scope: "" };
  }
  const bytes = toBytes(name);
  const ends = [...bytes.keys()].filter((at) => bytes[at] === SLASH).slice(0, PREFIXES_MAX);
  for (const scope of new Set([...ends.map((at) => fromBytes(bytes.subarray(0, at + 1))), name].filter(Boolean))) {
    const { text, isKnown } = await doubtOf(moment, scope, extent, signal);
    if (isKnown) {
      return { text: [`Only the keys under ${nameOf(scope)} are shown, because ${whole.text}`, text].filter(Boolean).join("; "), scope };
    }
  }
  return { text: whole.text, scope: null };
}

/**
 * What is wrong with the state of a prefix at a revision or time: it is unknown, or has a warning.
 * @param {string} moment @param {Base64} prefix @param {Extent} extent @param {AbortSignal} signal
 */
async function doubtOf(moment, prefix, extent, signal) {
  const { condition, bounds } = keysUnder("prefix", prefix);
  const [query, at] = isRevision(moment)
    ? [`SELECT 1 FROM kv_at($at) WHERE ${condition} LIMIT 1`, Math.min(Math.max(Number(moment), 1), extent.last)]
    : [`WITH asked AS (FROM kv WHERE ${condition}) SELECT revision_at(least($at::TIMESTAMPTZ, now()))`, moment];
  try {
    return { text: (await sql(query, { ...bounds, at }, { signal })).warning, isKnown: true };
  } catch (error) {
    if (error instanceof CallError && error.code === "retention") {
      return { text: error.message, isKnown: false };
    }
    throw error;
  }
}

/**
 * Loads levels of the tree at a past revision. Keys that are not UTF-8 are split in hexadecimal, which is slower.
 * @param {() => number} revision
 * @param {() => Base64} scope Keys without this prefix are left out.
 * @param {AbortSignal} signal
 * @returns {Load}
 */
export function levelsAt(revision, scope, signal) {
  const cut = (/** @type {string} */ rest, /** @type {string} */ pattern) =>
    `coalesce(nullif(regexp_extract(${rest}, '${pattern}'), ''), ${rest})`;
  const query = (/** @type {string} */ keys) => `
    WITH pairs AS (SELECT key, key_text, value, mod_revision FROM kv_at($revision) WHERE key >= $start AND ${keys}),
      named AS (SELECT octet_length(key) + coalesce(octet_length(value), 0) AS size, mod_revision,
        CASE WHEN key_text IS NULL THEN key[:$bytes] || unhex(${cut("substr(hex(key), 2 * $bytes + 1)", "^(?:..)*?2F")})
          ELSE key[:$bytes] || encode(${cut("substr(key_text, $characters + 1)", "^[^/]*/")}) END AS name
        FROM pairs)
    SELECT name, count(*), sum(size)::BIGINT, max(mod_revision), (sum(count(*)) OVER ())::BIGINT
    FROM named GROUP BY name ORDER BY name LIMIT $limit`;
  return async (prefix, start, limit) => {
    const [level, known] = [keysUnder("prefix", prefix), keysUnder("scope", scope())];
    const at = revision();
    const { rows } = await sql(
      query(`${level.condition} AND ${known.condition}`),
      {
        revision: at,
        start: { base64: start || prefix },
        ...level.bounds,
        ...known.bounds,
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
 * The value at a revision, and when it was written. Null if there was no such key; `value` is null if it was erased.
 * @param {Base64} key
 * @param {number} revision
 * @param {AbortSignal} signal
 * @returns {Promise<{ value: Base64 | null, revision: number, lease: string } | null>}
 */
export async function valueAt(key, revision, signal) {
  // A change in a gap may have been kept. Without one, kv_at() refuses a revision whose state is unknown.
  const parameters = [{ base64: key }, revision];
  const change = "SELECT op, value, mod_revision, lease::VARCHAR FROM history_of(?) WHERE mod_revision = ?";
  const state = "SELECT 'put', value, mod_revision, lease::VARCHAR FROM kv_at($2) WHERE key = $1";
  const options = { signal, showsSecrets: true }; // a restore writes this value, and the page masks what it shows
  const row = (await sql(change, parameters, options)).rows[0] ?? (await sql(state, parameters, options)).rows[0];
  const [op, value, written, lease] = row ?? ["delete"];
  return op === "delete" ? null : { value, revision: written, lease };
}

/** @typedef {{ path: string, change: string, old: string | null, new: string | null, lines: string[] | null }} Field */
/**
 * @typedef {object} Entry A row of `change_log`. Which columns are null depends on `entry`.
 * @property {"change" | "gap" | "late" | "clock" | "hidden" | "more" | "unknown" | "warning" | "name"} entry
 * @property {number} mod_revision
 * @property {string} committed_at
 * @property {string} time_source
 * @property {Base64} key
 * @property {string} action
 * @property {string | null} full_kind
 * @property {string | null} uid
 * @property {string | null} owner_uid
 * @property {string | null} namespace
 * @property {string} name
 * @property {string | null} manager
 * @property {Field[]} fields
 * @property {string | null} note
 * @property {string} category
 * @property {number} changes
 */

/** The end of a warning that says how to ask for the values of Secrets elsewhere. The page has a checkbox for that. */
const SECRETS_MASKED = /(^|; )the values of Kubernetes Secrets are masked: .*$/;

/** @param {Record<string, any>} filters The arguments of `change_log`. @param {AbortSignal} signal */
export async function changeLog(filters, signal, showsSecrets = false) {
  const named = Object.keys(filters).map((name) => `"${name}" := $${name}`);
  const { columns, rows, warning } = await sql(`FROM change_log(${named.join(", ")})`, filters, { signal, showsSecrets });
  const entries = rows.map((row) => /** @type {Entry} */ (Object.fromEntries(columns.map(({ name }, at) => [name, row[at]]))));
  return { entries, warning: warning?.replace(SECRETS_MASKED, ""), isMasked: SECRETS_MASKED.test(warning ?? "") };
}

/** A change's revision and key, as the argument `resume` of `change_log` has them after its count. @param {Entry} change */
export function positionOf({ mod_revision, key }) {
  return `${mod_revision}:${Array.from(toBytes(key), (byte) => byte.toString(16).padStart(2, "0")).join("")}`;
}

/**
 * Runs `change_log` in steps, each further back in the range, and joins their rows.
 * @param {Record<string, any>} filters
 * @param {(revision: number, changes: number) => void} tell Called between two steps, with how far they came.
 * @param {AbortSignal} signal
 * @param {string} [before] Only the changes before this `positionOf` one.
 */
export async function searchChanges(filters, tell, signal, before, showsSecrets = false) {
  /** @type {Entry[]} */
  const changes = [];
  /** @type {Map<string | null, Entry>[]} */
  const [marks, hidden] = [new Map(), new Map()];
  const warnings = [];
  let hasMasks = false;
  const start = before ? `0:${before}` : "";
  for (let resume = /** @type {string | null} */ (start); resume !== null; ) {
    const { entries, warning, isMasked } = await changeLog({ ...filters, resume }, signal, showsSecrets);
    hasMasks ||= isMasked;
    warnings.push(resume === start ? warning : "");
    changes.unshift(...entries.filter(({ entry }) => entry === "change"));
    resume = null;
    for (const row of entries) {
      if (row.entry === "more") {
        resume = row.note;
        tell(row.mod_revision, changes.length);
      } else if (row.entry === "hidden") {
        const known = hidden.get(row.category) ?? { ...row, changes: 0 };
        hidden.set(row.category, { ...known, changes: known.changes + row.changes });
      } else if (row.entry === "unknown" || row.entry === "warning") {
        warnings.push(row.note ?? "");
      } else if (row.entry !== "change" && (row.mod_revision || !marks.has(row.note))) {
        marks.set(row.note, row);
      }
    }
  }
  const placeOf = (/** @type {Entry} */ row) => row.mod_revision ?? Number.MAX_SAFE_INTEGER;
  const entries = [...marks.values(), ...changes].sort((one, other) => placeOf(one) - placeOf(other));
  return { entries, hidden: [...hidden.values()], warnings: warnings.filter(Boolean), hasMasks };
}

/** @typedef {{ revision: number, version: number, hasValue: boolean, change: Entry }} Version */

/** The revision of a key's last change up to this one. @param {Base64} key @param {number} until @param {AbortSignal} signal @returns {Promise<number | undefined>} */
export async function lastRevisionOf(key, until, signal) {
  const query = "SELECT mod_revision FROM history_of($key) WHERE mod_revision <= $until ORDER BY mod_revision DESC LIMIT 1";
  return (await sql(query, { key: { base64: key }, until }, { signal })).rows[0]?.[0];
}

/**
 * The newest changes of a key up to a revision, with what changed. `hidden` counts the others by their category,
 * and `gaps` says which may be missing.
 * @param {Base64} key @param {number} until @param {number} limit @param {boolean} withStatus @param {boolean} showsSecrets
 * @param {AbortSignal} signal
 * @returns {Promise<{ versions: Version[], hidden: Record<string, number>, gaps: string[], hasSecrets: boolean }>}
 */
export async function versionsOf(key, until, limit, withStatus, showsSecrets, signal) {
  const filters = { until, one_key: { base64: key }, show: withStatus ? "all" : "initial", newest: limit };
  const { entries, hidden, hasMasks } = await searchChanges(filters, () => {}, signal, undefined, showsSecrets);
  const changes = new Map(entries.filter(({ entry }) => entry === "change").map((one) => [one.mod_revision, one]));
  const query = `SELECT mod_revision, version, op = 'put' AND value IS NOT NULL FROM history_of($key)
    WHERE mod_revision BETWEEN $first AND $until AND list_contains($revisions::BIGINT[], mod_revision) ORDER BY mod_revision DESC`;
  const revisions = [...changes.keys()];
  const { rows } = await sql(query, { key: { base64: key }, first: revisions[0] ?? until, until, revisions }, { signal, showsSecrets: true });
  return {
    versions: rows.map(([revision, version, hasValue]) => ({ revision, version, hasValue, change: /** @type {Entry} */ (changes.get(revision)) })),
    hidden: Object.fromEntries(hidden.map((one) => [one.category, one.changes])),
    gaps: entries.filter(({ entry }) => entry === "gap").map(({ note }) => note ?? ""),
    hasSecrets: hasMasks || entries.some(({ full_kind }) => full_kind === "Secret"),
  };
}

/** The change of a key at a revision, with its status. @param {Base64} key @param {number} revision @param {boolean} showsSecrets @param {AbortSignal} signal */
export async function changeAt(key, revision, showsSecrets, signal) {
  const { entries } = await changeLog({ since: revision - 1, until: revision, one_key: { base64: key }, show: "all" }, signal, showsSecrets);
  return entries.find(({ entry }) => entry === "change");
}
