/**
 * Parses and prints JSON without loss: large numbers keep their digits, and members their order.
 */

/**
 * @typedef {{ members: [string, Structure][] } | { items: Structure[] } | { literal: string }} Structure
 *   Names and literals are as in JSON, so strings include their quotes.
 */

const TOKENS = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
const PLAIN_YAML = /^[A-Za-z_/][\w/.@-]*( [\w/.@-]+)*$/;
const YAML_WORDS = /^(true|false|yes|no|on|off|null|y|n|~)$/i;

/** Null unless the text is a JSON object or array. @param {string} text @returns {Structure | null} */
export function readJson(text) {
  if (!/^\s*[{[]/.test(text)) {
    return null;
  }
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(TOKENS) ?? [];
  let place = 0;
  /** @returns {Structure} */
  const read = () => {
    const token = tokens[place++];
    if (token === "{") {
      /** @type {[string, Structure][]} */
      const members = [];
      while (tokens[place] !== "}") {
        const name = tokens[place];
        place += 2;
        members.push([name, read()]);
        place += tokens[place] === "," ? 1 : 0;
      }
      place++;
      return { members };
    }
    if (token === "[") {
      /** @type {Structure[]} */
      const items = [];
      while (tokens[place] !== "]") {
        items.push(read());
        place += tokens[place] === "," ? 1 : 0;
      }
      place++;
      return { items };
    }
    return { literal: token };
  };
  return read();
}

/** @param {Structure} node @returns {string} */
export function toJson(node, indent = "") {
  if ("literal" in node) {
    return node.literal;
  }
  const inner = `${indent}  `;
  const [opening, closing, lines] =
    "members" in node
      ? ["{", "}", node.members.map(([name, value]) => `${inner}${name}: ${toJson(value, inner)}`)]
      : ["[", "]", node.items.map((value) => inner + toJson(value, inner))];
  return lines.length ? `${opening}\n${lines.join(",\n")}\n${indent}${closing}` : opening + closing;
}

/** @param {Structure} node @returns {string} */
export function toYaml(node, indent = "") {
  if ("literal" in node) {
    return yamlOf(node.literal, indent);
  }
  if ("members" in node) {
    const lines = node.members.map(([name, value]) => `${indent}${yamlOf(name, null)}:${below(value, indent)}`);
    return lines.join("\n") || `${indent}{}`;
  }
  const lines = node.items.map((value) => {
    const inner = toYaml(value, `${indent}  `);
    return `${indent}- ${"literal" in value ? inner : inner.trimStart()}`;
  });
  return lines.join("\n") || `${indent}[]`;
}

/** The YAML that follows a member's name. @param {Structure} value @param {string} indent */
function below(value, indent) {
  const isEmpty = ("members" in value && !value.members.length) || ("items" in value && !value.items.length);
  if ("literal" in value || isEmpty) {
    return ` ${toYaml(value, "literal" in value ? indent : "")}`;
  }
  return `\n${toYaml(value, "items" in value ? indent : `${indent}  `)}`;
}

/** @param {string} literal @param {string | null} indent The parent's indentation; null if the literal must stay on one line. */
function yamlOf(literal, indent) {
  if (!literal.startsWith('"')) {
    return literal;
  }
  /** @type {string} */
  const text = JSON.parse(literal);
  if (PLAIN_YAML.test(text) && !YAML_WORDS.test(text)) {
    return text;
  }
  const isBlock = indent !== null && /^[^\s].*\n/.test(text) && !/[^\n\x20-\x7e\u00a0-\ud7ff]/.test(text) && !/\n\n$/.test(text);
  if (!isBlock) {
    // Escape characters that JSON allows but YAML treats as line breaks or controls.
    return JSON.stringify(text).replace(
      /[\u007f-\u009f\u2028\u2029]/g,
      (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
    );
  }
  const lines = text.replace(/\n$/, "").split("\n");
  return [text.endsWith("\n") ? "|" : "|-", ...lines.map((line) => (line ? `${indent}  ${line}` : ""))].join("\n");
}
