/**
 * What the user may write, so that the console offers only that. The members still check every write.
 */
import { call } from "./calls.js";
import { userName } from "./session.js";
import { isCopy } from "./source.js";

const PERMISSION_DENIED = 7;

/**
 * Whether the user may write this key, or any key if none is given. True if that cannot be found out.
 * @param {Base64 | null} key
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>}
 */
export async function mayWrite(key, signal) {
  if (await isCopy()) {
    return false;
  }
  const name = userName();
  try {
    if (name !== null) {
      return await rolesAllow(name, key, signal);
    }
    if (key !== null && location.protocol === "https:") {
      // The page cannot know the user of a client certificate. A transaction without comparisons never runs its
      // failure branch, but needs the permissions for it.
      await call("kv/txn", { failure: [{ request_put: { key } }] });
    }
    return true;
  } catch (error) {
    return name !== null || /** @type {{ code?: unknown }} */ (error).code !== PERMISSION_DENIED;
  }
}

/** Users may read their own roles. @param {string} name @param {Base64 | null} key @param {AbortSignal} signal */
async function rolesAllow(name, key, signal) {
  const { roles = [] } = await call("auth/user/get", { name }, signal);
  if (roles.includes("root")) {
    return true;
  }
  const answers = await Promise.all(roles.map((/** @type {string} */ role) => call("auth/role/get", { role }, signal)));
  return answers
    .flatMap(({ perm = [] }) => perm)
    .some((permission) => String(permission.permType).includes("WRITE") && (key === null || covers(permission, key)));
}

/** @param {{ key?: Base64, range_end?: Base64 }} permission @param {Base64} key */
function covers({ key: start = "", range_end: end = "" }, key) {
  if (!end) {
    return key === start;
  }
  // Strings of one character for each byte compare as the bytes do.
  return atob(key) >= atob(start) && (atob(end) === "\0" || atob(key) < atob(end));
}
