/**
 * The formats in which a value can be shown.
 */
import { toBytes, toText } from "./bytes.js";
import { isKubernetes, loadTable, readKubernetes, withoutManagedFields } from "./kubernetes.js";
import { readJson, toJson, toYaml } from "./structure.js";

/** @import { Base64 } from "./bytes.js" */
/** @typedef {{ name: string, read: () => string }} View */

const HEX_BYTES_MAX = 65_536;
const LINE = 16;

/** Load what `viewsOf` needs for these values. @param {...(Base64 | null | undefined)} values */
export async function prepareViews(...values) {
  if (values.some((value) => value && isKubernetes(toBytes(value.slice(0, 8))))) {
    await loadTable();
  }
}

/** A value's formats, most readable first. @param {Base64 | undefined} value @param {number} [revision] The value's revision. @returns {View[]} */
export function viewsOf(value, revision) {
  const object = readKubernetes(toBytes(value), revision);
  const text = object ? null : toText(value);
  const structure = text === null ? object : readJson(text);
  /** @type {View[]} */
  const views = [];
  if (structure && text === null) {
    views.push({ name: "Kubernetes", read: () => `${toYaml(withoutManagedFields(structure))}\n` });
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
