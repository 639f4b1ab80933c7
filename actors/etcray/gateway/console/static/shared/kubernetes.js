/**
 * Kubernetes objects, from the protobuf that the API server stores to the JSON that kubectl shows.
 *
 * This follows `etcray_storage.kubernetes`, which describes the table and decodes for SQL. It is repeated here because
 * current values are shown also when the history is off.
 */
import { fromBytes } from "./bytes.js";
import { errorOf, root } from "./gateway.js";
import { fieldsOf } from "./protobuf.js";
import { readJson, textNode } from "./structure.js";

/** @import { Structure } from "./structure.js" */
/** @typedef {Uint8Array<ArrayBuffer>} Bytes */
/** @typedef {[number: number, name: string, type: string, label: string]} Row */
/** @typedef {{ kinds: Record<string, string>, messages: Record<string, Row[]> }} Table */

const MAGIC = [0x6b, 0x38, 0x73, 0x00];
/** Messages nested deeper than this are shown as base64. */
const DEPTH_MAX = 32;
const NULL = { literal: "null" };
/** @type {Row[]} */
const UNKNOWN_KIND = [[1, "metadata", "meta.v1.ObjectMeta", "value"]];
const lenient = new TextDecoder("utf-8", { ignoreBOM: true });
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @type {Table | null} */
let table = null;

/** @param {Bytes} value */
export function isKubernetes(value) {
  return MAGIC.every((byte, place) => value[place] === byte);
}

/** The table is as large as the rest of the console, so it is loaded only when needed. */
export async function loadTable() {
  if (table === null) {
    const response = await fetch(new URL("console/kubernetes.json", root));
    if (!response.ok) {
      throw await errorOf(response);
    }
    table = await response.json();
  }
}

/**
 * Null if the value is not a Kubernetes object. Call `loadTable` first.
 * @param {Bytes} value
 * @param {number} [revision] The value's revision: the object's `resourceVersion`, which is not stored.
 * @returns {Structure | null}
 */
export function readKubernetes(value, revision = 0) {
  if (table === null || !isKubernetes(value)) {
    return null;
  }
  try {
    const envelope = value.subarray(MAGIC.length);
    const [version, kind] = [1, 2].map((number) => lenient.decode(bytesOf(bytesOf(envelope, 1), number)));
    if (!kind) {
      return null;
    }
    const members = readMessage(bytesOf(envelope, 2), table.messages[table.kinds[`${version} ${kind}`]] ?? UNKNOWN_KIND, 0);
    const metadata = members.get('"metadata"');
    if (revision && metadata && "members" in metadata) {
      metadata.members = [...new Map(metadata.members).set('"resourceVersion"', textNode(String(revision)))];
    }
    return { members: [['"apiVersion"', textNode(version)], ['"kind"', textNode(kind)], ...members] };
  } catch (error) {
    return ifMalformed(error, () => null);
  }
}

/** As kubectl shows an object by default. @param {Structure} node @returns {Structure} */
export function withoutManagedFields(node, isMetadata = false) {
  if (!("members" in node)) {
    return node;
  }
  if (isMetadata) {
    return { members: node.members.filter(([name]) => name !== '"managedFields"') };
  }
  return { members: node.members.map(([name, value]) => [name, name === '"metadata"' ? withoutManagedFields(value, true) : value]) };
}

/** @template T @param {unknown} error @param {() => T} instead */
function ifMalformed(error, instead) {
  if (error instanceof RangeError) {
    return instead();
  }
  throw error;
}

/** @param {Bytes} message */
function checkedFields(message) {
  const fields = fieldsOf(message);
  if (fields === null) {
    throw new RangeError("no protobuf");
  }
  return fields;
}

/** A field's content; empty if it is absent. @param {Bytes} message @param {number} number */
function bytesOf(message, number) {
  const value = checkedFields(message).findLast((field) => field.number === number)?.value;
  return value instanceof Uint8Array ? value : new Uint8Array();
}

/** A numeric field's value; 0 if it is absent. @param {Bytes} message @param {number} number */
function integerOf(message, number) {
  const value = checkedFields(message).findLast((field) => field.number === number)?.value;
  return typeof value === "bigint" ? BigInt.asIntN(64, value) : 0n;
}

/**
 * A message's fields by their JSON names. Throws a RangeError if the bytes are not a message.
 * @param {Bytes} message
 * @param {Row[]} rows
 * @param {number} depth
 * @returns {Map<string, Structure>}
 */
function readMessage(message, rows, depth) {
  if (depth > DEPTH_MAX) {
    throw new RangeError("nested too deeply");
  }
  /** @type {Map<string, Structure>} */
  const members = new Map();
  for (const { number, value } of checkedFields(message)) {
    const row = rows.find((one) => one[0] === number);
    try {
      if (row) {
        addKnown(members, row, value, depth);
      } else {
        addUnknown(members, number, value, depth);
      }
    } catch (error) {
      ifMalformed(error, () => addUnknown(members, number, value, depth));
    }
  }
  for (const [, name, , label] of rows) {
    if (label.endsWith("-or-null") && !members.has(JSON.stringify(name))) {
      members.set(JSON.stringify(name), NULL);
    }
  }
  return members;
}

/** @param {Map<string, Structure>} members @param {Row} row @param {bigint | Bytes} value @param {number} depth */
function addKnown(members, [, field, type, label], value, depth) {
  const name = JSON.stringify(field);
  const before = members.get(name);
  if (label.startsWith("map") && typeof value !== "bigint") {
    const entry = readMessage(value, [[1, "key", "string", "value"], [2, "value", type, "value"]], depth + 1);
    const key = entry.get('"key"');
    const map = before && "members" in before ? before : { members: [] };
    map.members.push([key && "literal" in key ? key.literal : '""', entry.get('"value"') ?? NULL]);
    members.set(name, map);
    return;
  }
  const read = readValue(value, type, depth);
  if (label.startsWith("list")) {
    const list = before && "items" in before ? before : { items: [] };
    list.items.push(read);
    members.set(name, list);
  } else if (label === "inline" && "members" in read) {
    read.members.forEach(([inner, content]) => members.set(inner, content));
  } else if (label !== "nonzero" || (typeof value === "bigint" ? value : value.length)) {
    members.set(name, read);
  }
}

/** @param {bigint | Bytes} value @param {string} type @param {number} depth @returns {Structure} */
function readValue(value, type, depth) {
  if ((typeof value === "bigint") !== (type === "int" || type === "bool")) {
    throw new RangeError("another wire type");
  }
  if (typeof value === "bigint") {
    return { literal: String(type === "bool" ? value !== 0n : BigInt.asIntN(64, value)) };
  }
  switch (type) {
    case "string":
      return textNode(lenient.decode(value));
    case "bytes":
      return textNode(fromBytes(value));
    case "quantity":
      return textNode(lenient.decode(bytesOf(value, 1)) || "0");
    case "intorstring":
      return integerOf(value, 1) ? textNode(lenient.decode(bytesOf(value, 3))) : { literal: String(integerOf(value, 2)) };
    case "strings":
      return { items: checkedFields(value).map((field) => readValue(field.value, "string", depth)) };
    case "json":
      return embeddedJson(bytesOf(value, 1));
    case "time":
    case "microtime":
      return value.length ? timestamp(value, type === "microtime") : NULL;
    default:
      return { members: [...readMessage(value, table?.messages[type] ?? [], depth + 1)] };
  }
}

/** @param {Bytes} value @param {boolean} hasFraction */
function timestamp(value, hasFraction) {
  const seconds = new Date(Number(integerOf(value, 1)) * 1000).toISOString().slice(0, -5);
  return textNode(hasFraction ? `${seconds}.${String(integerOf(value, 2) / 1000n).padStart(6, "0")}Z` : `${seconds}Z`);
}

/** @param {Bytes} content @returns {Structure} */
function embeddedJson(content) {
  try {
    const text = strict.decode(content) || "null";
    JSON.parse(text);
    return readJson(text) ?? { literal: text.trim() };
  } catch {
    return textNode(fromBytes(content));
  }
}

/**
 * Add an unknown field under its number, unless it is empty. A repeated field becomes a list.
 * @param {Map<string, Structure>} members
 * @param {number} number
 * @param {bigint | Bytes} value
 * @param {number} depth
 */
function addUnknown(members, number, value, depth) {
  const read = typeof value === "bigint" ? readValue(value, "int", depth) : guess(value, depth);
  if ("literal" in read ? ["0", '""'].includes(read.literal) : "members" in read && !read.members.length) {
    return;
  }
  const before = members.get(`"${number}"`);
  if (before && "items" in before) {
    before.items.push(read);
  } else {
    members.set(`"${number}"`, before ? { items: [before, read] } : read);
  }
}

/** Guesses between text, a message and bytes, because protobuf does not store the type. @param {Bytes} value @param {number} depth @returns {Structure} */
function guess(value, depth) {
  let text = null;
  try {
    text = strict.decode(value);
  } catch {
    // It is not UTF-8.
  }
  if (text !== null && /[^\P{Cc}\n\r\t\x80-\x9f]/u.test(text)) {
    text = null;
  }
  const otherwise = () => textNode(text ?? fromBytes(value));
  try {
    return text === null || /^[\n\r\t]/.test(text) ? { members: [...readMessage(value, [], depth + 1)] } : otherwise();
  } catch (error) {
    return ifMalformed(error, otherwise);
  }
}
