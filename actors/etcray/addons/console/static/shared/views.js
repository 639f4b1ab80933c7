/**
 * The formats in which a value can be shown.
 */
import { toBytes, toText } from "./bytes.js";
import { post } from "./calls.js";
import { count } from "./format.js";
import { AFTER, BEFORE, masked, secretOf } from "./masking.js";
import { readJson, toJson, toYaml } from "./structure.js";

/** @typedef {{ name: string, read: () => string, secret?: Structure, bytes?: Base64 }} View
 *   A view that masks a Secret has that Secret. The hex view, which cuts a long value short, has all its bytes. */

const HEX_BYTES_MAX = 65_536;
const LINE = 16;
const DIFFERENT_LINES_MAX = 1000;
const KUBERNETES = "k8s\0";

/**
 * A value's formats, most readable first. For a Kubernetes Secret, a masked one comes before them.
 * @param {Base64} value
 * @param {number} [revision] The value's revision.
 * @param {AbortSignal} [signal]
 * @param {Base64} [key] The value's key.
 * @returns {Promise<View[]>}
 */
export async function viewsOf(value, revision, signal, key = "") {
  const object = atob(value.slice(0, 8)).startsWith(KUBERNETES) ? await decoded(value, revision, signal) : null;
  const text = object ? null : toText(value);
  const structure = text === null ? object : readJson(text);
  /** @type {View[]} */
  const views = [];
  const secret = value && secretOf(atob(key), structure);
  if (secret) {
    views.push({ name: "Masked", read: () => asKubectlShows(masked(secret)), secret });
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
  return [...views, { name: "Hex", read: () => hexOf(toBytes(value)), bytes: value }];
}

/**
 * Two versions as texts to compare, in the most readable format that shows a difference. A version without views is empty.
 * The texts of different values are equal only if a Secret is masked.
 * @param {View[][]} sides The views of the old version, and those of the new one.
 * @param {boolean} showsSecrets
 * @returns {string[]}
 */
export function textsOf(sides, showsSecrets) {
  if (!showsSecrets && sides.some(([first]) => first?.secret)) {
    return sides.map(([first], side) =>
      first?.secret ? asKubectlShows(masked(first.secret, sides[1 - side][0]?.secret, [BEFORE, AFTER][side])) : (first?.read() ?? ""),
    );
  }
  const [olds, news] = sides.map((views) => views.filter(({ secret }) => !secret));
  const read = (/** @type {View | undefined} */ old, /** @type {View | undefined} */ now) =>
    old?.bytes && now?.bytes ? hexesOf(old.bytes, now.bytes) : [old?.read() ?? "", now?.read() ?? ""];
  const best = read(olds[0], news[0]);
  if (best[0] === best[1]) {
    for (const old of olds.slice(1)) {
      const now = news.find(({ name }) => name === old.name);
      const texts = now ? read(old, now) : best;
      if (texts[0] !== texts[1]) {
        return texts;
      }
    }
  }
  return best;
}

/** Hex dumps of two values. Those of long values have only the lines that differ. @param {Base64} old @param {Base64} now */
function hexesOf(old, now) {
  const sides = [toBytes(old), toBytes(now)];
  const length = Math.max(sides[0].length, sides[1].length);
  if (length <= DIFFERENT_LINES_MAX * LINE) {
    return sides.map(hexOf);
  }
  /** @type {number[]} */
  const starts = [];
  for (let place = 0; place < length; place++) {
    const start = place - (place % LINE);
    if (sides[0][place] !== sides[1][place] && starts.at(-1) !== start) {
      starts.push(start);
    }
  }
  const more = starts.splice(DIFFERENT_LINES_MAX).length;
  return sides.map((bytes) =>
    [
      `${count(bytes.length)} bytes; ${starts.length ? "only the lines that differ are shown" : "all are equal"}`,
      ...starts.filter((start) => start < bytes.length).map((start) => hexLineOf(bytes, start)),
      ...(more ? [`… further lines that differ: ${count(more)}`] : []),
    ].join("\n"),
  );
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

/** @param {Uint8Array} bytes */
function hexOf(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES_MAX); start += LINE) {
    lines.push(hexLineOf(bytes, start));
  }
  if (bytes.length > HEX_BYTES_MAX) {
    lines.push(`… ${bytes.length - HEX_BYTES_MAX} bytes more`);
  }
  return lines.join("\n");
}

/** A line of a hex dump: offset, bytes, characters. @param {Uint8Array} bytes @param {number} start */
function hexLineOf(bytes, start) {
  const part = [...bytes.subarray(start, start + LINE)];
  const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
  const characters = part.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
  return `${start.toString(16).padStart(6, "0")}  ${digits.padEnd(LINE * 3)} ${characters}`;
}
