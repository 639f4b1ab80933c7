/**
 * The formats in which a value can be shown.
 */
import { toBytes, toText } from "./bytes.js";
import { post } from "./calls.js";
import { AFTER, BEFORE, isSecret, masked } from "./masking.js";
import { readJson, toJson, toYaml } from "./structure.js";

/** @import { Base64 } from "./bytes.js" */
/** @import { Structure } from "./structure.js" */
/** @typedef {{ name: string, read: () => string, secret?: Structure }} View A view that masks a Secret has that Secret. */

const HEX_BYTES_MAX = 65_536;
const LINE = 16;
const KUBERNETES = "k8s\0";

/**
 * A value's formats, most readable first. For a Kubernetes Secret, a masked one comes before them.
 * @param {Base64} value
 * @param {number} [revision] The value's revision.
 * @param {AbortSignal} [signal]
 * @returns {Promise<View[]>}
 */
export async function viewsOf(value, revision, signal) {
  const object = atob(value.slice(0, 8)).startsWith(KUBERNETES) ? await decoded(value, revision, signal) : null;
  const text = object ? null : toText(value);
  const structure = text === null ? object : readJson(text);
  /** @type {View[]} */
  const views = [];
  if (structure && isSecret(structure)) {
    views.push({ name: "Masked", read: () => asKubectlShows(masked(structure)), secret: structure });
  }
  if (structure && text === null) {
    views.push({ name: "Kubernetes", read: () => asKubectlShows(structure) });
  }
  if (structure) {
    views.push({ name: "JSON", read: () => toJson(structure) });
  }
  if (structure && text !== null) {
    views.push({ name: "YAML", read: () => `${toYaml(structure)}\n` });
  }
  if (text !== null) {
    views.push({ name: "Text", read: () => text });
  }
  return [...views, { name: "Hex", read: () => hexOf(toBytes(value)) }];
}

/**
 * Two versions as texts to compare, each in its most readable format. A version without views is empty.
 * @param {View[][]} sides The views of the old version, and those of the new one.
 * @param {boolean} showsSecrets
 */
export function textsOf(sides, showsSecrets) {
  return sides.map(([first, second], side) => {
    if (!first?.secret) {
      return first?.read() ?? "";
    }
    return showsSecrets ? second.read() : asKubectlShows(masked(first.secret, sides[1 - side][0]?.secret, [BEFORE, AFTER][side]));
  });
}

/** @param {Structure} object */
function asKubectlShows(object) {
  return `${toYaml(withoutManagedFields(object))}\n`;
}

/** Null if it is no Kubernetes object after all. @param {Base64} value @param {number} [revision] @param {AbortSignal} [signal] */
async function decoded(value, revision, signal) {
  const response = await post("kubernetes/decode", JSON.stringify({ value, revision }), { signal, isRepeated: Boolean(signal) });
  return readJson(await response.text());
}

/** @param {Structure} node @returns {Structure} */
function withoutManagedFields(node, isMetadata = false) {
  if (!("members" in node)) {
    return node;
  }
  if (isMetadata) {
    return { members: node.members.filter(([name]) => name !== '"managedFields"') };
  }
  return { members: node.members.map(([name, value]) => [name, name === '"metadata"' ? withoutManagedFields(value, true) : value]) };
}

/** A hex dump: offset, bytes, characters. @param {Uint8Array} bytes */
function hexOf(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES_MAX); start += LINE) {
    const part = [...bytes.subarray(start, start + LINE)];
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const characters = part.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${digits.padEnd(LINE * 3)} ${characters}`);
  }
  if (bytes.length > HEX_BYTES_MAX) {
    lines.push(`… ${bytes.length - HEX_BYTES_MAX} bytes more`);
  }
  return lines.join("\n");
}
