/**
 * Completions for the word at the cursor.
 */
/** @import { Table } from "./schema.js" */
/** @typedef {{ text: string, note: string }} Choice */

const CHOICES_MAX = 12;
const KEYWORDS = `SELECT FROM WHERE GROUP BY ORDER LIMIT JOIN LEFT USING HAVING WITH AS DISTINCT UNION ALL EXCEPT
  INTERSECT AND OR NOT IN LIKE ILIKE BETWEEN IS NULL CASE WHEN THEN ELSE END CAST INTERVAL DESC ASC OVER PARTITION
  QUALIFY FILTER DESCRIBE EXPLAIN`.split(/\s+/);
const FUNCTIONS = `count sum min max avg arg_max arg_min list date_trunc now regexp_matches contains starts_with length
  row_number lag median quantile_cont`.split(/\s+/);

/** The part of a name before the cursor. @param {string} before */
export function wordAt(before) {
  return before.match(/[\p{L}_][\p{L}\p{N}_]*$/u)?.[0] ?? "";
}

/**
 * Tables where a table is expected; otherwise the columns of the query's tables first, then everything else.
 * @param {string} text @param {number} cursor @param {Table[]} tables @returns {Choice[]}
 */
export function complete(text, cursor, tables) {
  const before = text.slice(0, cursor);
  if (isQuoted(before)) {
    return [];
  }
  const word = wordAt(before).toLowerCase();
  const place = before.slice(0, before.length - word.length);
  const sources = tables.map(({ call, description }) => ({ text: call, note: description }));
  const named = tables.filter(({ name }) => new RegExp(`\\b${name}\\b`, "i").test(text));
  const columns = (named.length ? named : tables.slice(0, 1)).flatMap(({ name, columns: all }) =>
    all.map((column) => ({ text: column.name, note: `${column.type}, ${name}` })),
  );
  const words = [...FUNCTIONS.map((name) => ({ text: `${name}()`, note: "" })), ...KEYWORDS.map((name) => ({ text: name, note: "" }))];
  const isSource = /\b(from|join|describe)\s+$/i.test(place);
  const choices = isSource ? sources : place.endsWith(".") ? columns : [...columns, ...words, ...sources];
  const unique = new Map(choices.toReversed().map((choice) => [choice.text, choice]));
  const fitting = choices.filter((choice) => unique.get(choice.text) === choice && fits(choice.text, word));
  return fitting.length === 1 && fitting[0].text.toLowerCase() === word ? [] : fitting.slice(0, CHOICES_MAX);
}

/** Matches the start of the name or of a later part: `rev` finds `mod_revision`. @param {string} text @param {string} word */
function fits(text, word) {
  const lower = text.toLowerCase();
  return lower.startsWith(word) || (word.length > 1 && lower.includes(`_${word}`));
}

/** Nothing is completed inside a string or a comment. @param {string} before */
function isQuoted(before) {
  const rest = before.replace(/--.*\n|\/\*[^]*?\*\/|'(?:[^']|'')*'|"[^"]*"/g, "");
  return /['"]|--|\/\*/.test(rest);
}
