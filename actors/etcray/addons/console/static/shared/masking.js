/**
 * Masks the values of Kubernetes Secrets. The names of their entries stay visible. `kubernetes/masking.py` has the same rules.
 */

export const MASK = "***";
export const BEFORE = `${MASK} (before)`;
export const AFTER = `${MASK} (after)`;
const PUBLIC_PATH = /^(apiVersion|kind|metadata|type|immutable)($|[.[])/;
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
/** Matches the keys at which the API server stores Secrets, in JavaScript and in SQL. */
export const SECRET_KEY = String.raw`/(?:registry|kubernetes\.io)/secrets/(?:[^/]+/)?[^/]+$`;

/** Whether this field of a Secret may be shown. @param {string} path */
export function isPublic(path) {
  return PUBLIC_PATH.test(path);
}

/**
 * The Secret that a value is, or null. One that cannot be decoded is known by its key, and is a single mask.
 * @param {string} key
 * @param {Structure | null} node The decoded value.
 */
export function secretOf(key, node) {
  if (!node) {
    return new RegExp(SECRET_KEY).test(key) ? maskOf(MASK) : null;
  }
  return literalOf(memberOf(node, "kind")) === '"Secret"' && literalOf(memberOf(node, "apiVersion")) === '"v1"' ? node : null;
}

/**
 * @param {Structure} secret
 * @param {Structure} [other] Another version of it.
 * @param {string} [ifChanged] The mask of the entries that have another value there.
 */
export function masked(secret, other, ifChanged = MASK) {
  return mapMembers(secret, (name, value) => {
    if (name === "metadata") {
      return mapMembers(value, (_, part) => mapMembers(part, (key, text) => (key === LAST_APPLIED ? maskOf(MASK) : text)));
    }
    if (isPublic(name)) {
      return value;
    }
    if (!("members" in value)) {
      return maskOf(MASK);
    }
    return mapMembers(value, (key, entry) => {
      const compared = memberOf(memberOf(other, name), key) ?? entry;
      return maskOf(literalOf(compared) === literalOf(entry) ? MASK : ifChanged);
    });
  });
}

/** @param {string} text @returns {Structure} */
function maskOf(text) {
  return { literal: JSON.stringify(text) };
}

/** @param {Structure} node @param {(name: string, value: Structure) => Structure} change @returns {Structure} */
function mapMembers(node, change) {
  return "members" in node ? { members: node.members.map(([name, value]) => [name, change(JSON.parse(name), value)]) } : node;
}

/** @param {Structure | undefined} node @param {string} wanted */
function memberOf(node, wanted) {
  return node && "members" in node ? node.members.find(([name]) => JSON.parse(name) === wanted)?.[1] : undefined;
}

/** @param {Structure | undefined} node */
function literalOf(node) {
  return node && "literal" in node ? node.literal : undefined;
}
