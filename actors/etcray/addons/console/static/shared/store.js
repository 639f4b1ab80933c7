/**
 * Reads of current keys, and writes that are guarded by the revision that was read.
 */
import { call, post } from "./calls.js";

/** @import { Base64 } from "./bytes.js" */
/** @import { Load } from "./tree.js" */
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

/** The key has changed since it was read. */
export class ChangedError extends Error {
  /** @param {Pair | null} pair The current pair. */
  constructor(pair) {
    super("it was modified concurrently");
    this.pair = pair;
  }
}

/**
 * Write a key, unless it has changed since it was read. Throws `ChangedError`.
 * @param {Base64} key
 * @param {Base64} value
 * @param {number} mod_revision The revision that was read; 0 if there was no such key.
 * @param {string} [lease] If omitted, an existing key keeps its lease.
 */
export async function write(key, value, mod_revision, lease) {
  const put = mod_revision && lease === undefined ? { key, value, ignore_lease: true } : { key, value, lease };
  await guarded(key, mod_revision, { request_put: put });
}

/** @param {Base64} key @param {number} mod_revision */
export async function remove(key, mod_revision) {
  await guarded(key, mod_revision, { request_delete_range: { key } });
}

/** @param {Base64} key @param {number} mod_revision @param {object} operation */
async function guarded(key, mod_revision, operation) {
  const { succeeded, responses } = await call("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision }],
    success: [operation],
    failure: [{ request_range: { key } }],
  });
  if (!succeeded) {
    const [kv] = responses[0].response_range.kvs ?? [];
    throw new ChangedError(kv ? pairOf(kv) : null);
  }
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

/** Whether a deadline has passed, by the cluster's clock. @param {string} lease @param {AbortSignal} signal */
export async function hasPassed(lease, signal) {
  return Number((await call("lease/timetolive", { ID: lease }, signal)).TTL ?? 0) < 0;
}

/** A new lease. @param {number} seconds @returns {Promise<string>} */
export async function grantLease(seconds) {
  return (await call("lease/grant", { TTL: seconds })).ID;
}
