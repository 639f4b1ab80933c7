/**
 * Keys and values are bytes. They are sent and held as base64, in the type `Base64`.
 */

/** @typedef {string} Base64 */

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @param {Uint8Array} bytes @returns {Base64} */
export function fromBytes(bytes) {
  let binary = "";
  for (let start = 0; start < bytes.length; start += 0x8000) {
    binary += String.fromCharCode(...bytes.subarray(start, start + 0x8000));
  }
  return btoa(binary);
}

/** @param {Base64 | undefined} data @returns {Uint8Array<ArrayBuffer>} */
export function toBytes(data = "") {
  const binary = atob(data);
  const bytes = new Uint8Array(binary.length);
  for (let place = 0; place < binary.length; place++) {
    bytes[place] = binary.charCodeAt(place);
  }
  return bytes;
}

/** @param {string} text @returns {Base64} */
export function fromText(text) {
  return fromBytes(encoder.encode(text));
}

/** The text, or null if the bytes are not UTF-8. @param {Base64 | undefined} data */
export function toText(data) {
  try {
    return decoder.decode(toBytes(data));
  } catch {
    return null;
  }
}

/** A key for display, with non-text bytes as \xNN. @param {Base64} key */
export function nameOf(key) {
  const text = toText(key);
  if (text !== null) {
    return text.replace(/[\p{Cc}\p{Cf}\u2028\u2029]/gu, (character) => escaped(encoder.encode(character)));
  }
  return escaped(toBytes(key), (byte) => byte >= 0x20 && byte < 0x7f);
}

/** @param {Uint8Array} bytes @param {(byte: number) => boolean} isPlain */
function escaped(bytes, isPlain = () => false) {
  return Array.from(bytes, (byte) =>
    isPlain(byte) ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`,
  ).join("");
}

const AS_BASE64 = "base64:";

/** A key as a URL parameter. @param {Base64} key */
export function toParameter(key) {
  const text = toText(key);
  return text === null || text.startsWith(AS_BASE64) ? AS_BASE64 + key : text;
}

/** @param {string} parameter @returns {Base64} */
export function fromParameter(parameter) {
  return parameter.startsWith(AS_BASE64) ? parameter.slice(AS_BASE64.length) : fromText(parameter);
}

/** The end of the range of all keys with this prefix, as etcd's clients compute it. @param {Base64} prefix */
export function endOfPrefix(prefix) {
  const bytes = toBytes(prefix);
  for (let place = bytes.length - 1; place >= 0; place--) {
    if (bytes[place] < 0xff) {
      bytes[place]++;
      return fromBytes(bytes.subarray(0, place + 1));
    }
  }
  return fromBytes(Uint8Array.of(0));
}
