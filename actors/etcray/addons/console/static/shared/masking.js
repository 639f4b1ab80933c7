/**
 * Masks the values of Kubernetes Secrets. The names of their entries stay visible. `kubernetes/masking.py` has the same rules.
 */

export const MASK = "***";
export const BEFORE = `${MASK} (before)`;
export const AFTER = `${MASK} (after)`;
const PUBLIC_PATH = /^(apiVersion|kind|metadata|type|immutable)($|[.[])/;
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/** Whether this field of a Secret may be shown. @param {string} path */
export function isPublic(path) {
  return PUBLIC_PATH.test(path);
}

/** @param {Structure} node */
export function isSecret(node) {
  return literalOf(memberOf(node, "kind")) === '"Secret"' && literalOf(memberOf(node, "apiVersion")) === '"v1"';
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
