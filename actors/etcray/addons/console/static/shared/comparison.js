/**
 * Two texts side by side, as the gateway compares them.
 */
import { post } from "./calls.js";
import { caution, element, tableHead } from "./dom.js";
import { CallError } from "./gateway.js";

/** @typedef {string | [string, string, string] | null} Cell An equal line, a changed one whose middle differs, or none. */

/**
 * A table, or a notice that says why there is none.
 * @param {string} before
 * @param {string} after
 * @param {[string, string]} titles
 * @param {AbortSignal} [signal]
 */
export async function showDifference(before, after, titles, signal) {
  /** @type {(string | [Cell, Cell])[]} */
  let rows;
  try {
    const response = await post("diff", JSON.stringify({ old: before, new: after }), { signal, isRepeated: Boolean(signal) });
    ({ rows } = await response.json());
  } catch (error) {
    if (error instanceof CallError) {
      return caution(`No comparison: ${error.message}`);
    }
    throw error;
  }
  const lines = rows.map((row) =>
    element("tr", {}, typeof row === "string" ? element("td", { colspan: 2, class: "quiet" }, row) : [side(row[0], "old"), side(row[1], "new")]),
  );
  return element("table", { class: "difference" }, tableHead(titles), element("tbody", {}, lines));
}

/** @param {Cell} cell @param {string} kind */
function side(cell, kind) {
  if (!Array.isArray(cell)) {
    return element("td", { class: cell === null && "none" }, element("pre", {}, cell));
  }
  return element("td", { class: kind }, element("pre", {}, cell[0], cell[1] && element("b", {}, cell[1]), cell[2]));
}
