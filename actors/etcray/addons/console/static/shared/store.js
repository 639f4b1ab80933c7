/**
 * Reads of current keys, and writes that are guarded by the revision that was read.
 */
import { call, post } from "./calls.js";
import { textOf } from "./components.js";
import { isRefusal, UnknownOutcomeError } from "./gateway.js";

/**
 * @typedef {object} Pair
 * @property {Base64} key
 * @property {Base64} value
 * @property {number} mod_revision
 * @property {number} create_revision
 * @property {number} version
 * @property {string} lease A string, because lease IDs exceed JavaScript's integers; "0" for no lease.
 */

/** @param {AbortSignal} signal @returns {Load} */
export function levelsNow(signal) {
  return async (prefix, start, limit) => {
    const response = await post("tree", JSON.stringify({ prefix, start, limit }), { signal, isRepeated: true });
    return response.json();
  };
}

/**
 * @param {Base64} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ pair: Pair | null, revision: number }>}
 */
export async function readPair(key, signal) {
  const { header, kvs = [] } = await call("kv/range", { key }, signal);
  return { pair: kvs.length ? pairOf(kvs[0]) : null, revision: Number(header.revision) };
}

/** @param {any} kv @returns {Pair} */
function pairOf({ key, value = "", mod_revision, create_revision, version, lease = "0" }) {
  return {
    key,
    value,
    lease,
    mod_revision: Number(mod_revision),
    create_revision: Number(create_revision),
    version: Number(version),
  };
}

/** After this long, the outcome of a write counts as unknown. */
const WRITE_MS_MAX = 15_000;

/** The key has changed since it was read. */
export class ChangedError extends Error {
  /** @param {Pair | null} pair The current pair. */
  constructor(pair) {
    super("it was modified concurrently");
    this.pair = pair;
    /** The key has the value of a write that was not confirmed. Somebody else may have written the same. */
    this.mayBeOwn = false;
  }
}

/**
 * For each key, its last write with an unknown outcome.
 * @type {Map<Base64, { value: Base64, mod_revision: number }>}
 */
const unanswered = new Map();

/** Whether the outcome of the last write of this key is unknown. @param {Base64} key */
export function isInDoubt(key) {
  return unanswered.has(key);
}

/**
 * Write a key, unless it has changed since it was read. Throws `ChangedError`, or `UnknownOutcomeError`, after which
 * the call can be repeated. A deadline that has passed is refused, because writing it would delete the key.
 * @param {Base64} key
 * @param {Base64} value
 * @param {number} mod_revision The revision that was read; 0 if there was no such key.
 * @param {string} [lease] If omitted, an existing key keeps its lease.
 * @returns {Promise<number>} The key's new `mod_revision`.
 */
export async function write(key, value, mod_revision, lease) {
  if (lease !== undefined && (await hasPassed(lease))) {
    const doubt = isInDoubt(key) ? " Your earlier save, which was not confirmed, may have taken effect." : "";
    throw new Error(`Not saved: the TTL of this version has ended, so writing it would delete the key.${doubt}`);
  }
  const put = mod_revision && lease === undefined ? { key, value, ignore_lease: true } : { key, value, lease };
  try {
    const revision = await guarded(key, mod_revision, { request_put: put }, "The value may have been written");
    unanswered.delete(key);
    return revision;
  } catch (error) {
    if (error instanceof UnknownOutcomeError) {
      unanswered.set(key, { value, mod_revision });
    } else if (error instanceof ChangedError && error.pair) {
      const [now, earlier] = [error.pair, unanswered.get(key)];
      unanswered.delete(key);
      error.mayBeOwn = earlier?.value === now.value && earlier.mod_revision === mod_revision;
      // Only a repetition counts as done. Nothing is ever overwritten on this guess.
      if (error.mayBeOwn && now.value === value && now.lease === (lease ?? now.lease)) {
        return now.mod_revision;
      }
    }
    throw error;
  }
}

/** Throws as `write` does. A key that is already gone is no conflict. @param {Base64} key @param {number} mod_revision */
export async function remove(key, mod_revision) {
  try {
    await guarded(key, mod_revision, { request_delete_range: { key } }, "The key may have been deleted");
  } catch (error) {
    if (!(error instanceof ChangedError) || error.pair) {
      throw error;
    }
  }
}

/** @param {Base64} key @param {number} mod_revision @param {object} operation @param {string} doubt What to say without an answer. */
async function guarded(key, mod_revision, operation, doubt) {
  // A call with a signal would be repeated.
  /** @type {Promise<never>} */
  const late = new Promise((_, reject) => setTimeout(reject, WRITE_MS_MAX, new Error(`no answer in ${WRITE_MS_MAX / 1000} s`)));
  const txn = {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision }],
    success: [operation],
    failure: [{ request_range: { key } }],
  };
  const { header, succeeded, responses } = await Promise.race([call("kv/txn", txn), late]).catch((error) => {
    throw isRefusal(error) ? error : new UnknownOutcomeError(`${doubt}: there was no confirmation (${textOf(error)}). It is safe to try again.`);
  });
  if (!succeeded) {
    const [kv] = responses[0].response_range.kvs ?? [];
    throw new ChangedError(kv ? pairOf(kv) : null);
  }
  return Number(header.revision);
}

const FIRST_DEADLINE = -0x6e7c_3000_0000_0000n;
const DEADLINES = 1n << 44n;

/**
 * When an entry with a TTL expires, in milliseconds; null for an ordinary lease or none. Its `lease` field holds that
 * time: see `etcray_storage.protocol.deadlines`.
 * @param {string} lease
 */
export function deadlineOf(lease) {
  const ms = BigInt(lease) - FIRST_DEADLINE;
  return ms >= 0n && ms < DEADLINES ? Number(ms) : null;
}

/** Whether this is a deadline that has passed, by the cluster's clock. @param {string} lease */
export async function hasPassed(lease) {
  if (deadlineOf(lease) === null) {
    return false;
  }
  const { TTL = 0 } = await call("lease/timetolive", { ID: lease }, AbortSignal.timeout(WRITE_MS_MAX)).catch((error) => {
    throw new Error(`The TTL of this version could not be checked: ${textOf(error)}`);
  });
  return Number(TTL) < 0;
}

/** A new lease. @param {number} seconds @returns {Promise<string>} */
export async function grantLease(seconds) {
  return (await call("lease/grant", { TTL: seconds })).ID;
}

/** Revoke a lease that has no keys. If that fails, it expires by itself. @param {string} lease */
export async function dropLease(lease) {
  await call("lease/revoke", { ID: lease }).catch(() => {});
}
