/**
 * A table that updates its cells in place, so that hover, selection and scroll position are kept.
 */
import { element, fill, tableHead } from "./dom.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} name
 * @property {string} [title] A tooltip that explains the column.
 * @property {boolean} [isNumber]
 * @property {(row: Row) => string} text The cell is rendered again when this changes.
 * @property {(row: Row) => Child | Child[]} [show] Renders the cell instead of `text`.
 */

/**
 * @template Row
 * @param {string} label
 * @param {Column<Row>[]} columns
 * @param {(row: Row) => string} keyOf
 */
export function liveTable(label, columns, keyOf) {
  const body = element("tbody");
  const head = columns.map(({ name, title, isNumber }) => element("th", { title, class: isNumber && "number" }, name));
  const table = element("table", { class: "live", "aria-label": label }, tableHead(head), body);
  /** @type {Map<string, { line: HTMLTableRowElement, texts: string[] }>} */
  const known = new Map();

  /** @param {Row[]} rows */
  function update(rows) {
    const keys = new Set(rows.map(keyOf));
    for (const [key, { line }] of known) {
      if (!keys.has(key)) {
        line.remove();
        known.delete(key);
      }
    }
    for (const [place, row] of rows.entries()) {
      const one = known.get(keyOf(row)) ?? begin(keyOf(row));
      for (const [column, { text, show }] of columns.entries()) {
        const wanted = text(row);
        if (one.texts[column] !== wanted) {
          one.texts[column] = wanted;
          fill(one.line.cells[column], show ? [show(row)].flat() : wanted);
        }
      }
      if (body.children[place] !== one.line) {
        body.insertBefore(one.line, body.children[place] ?? null);
      }
    }
  }

  /** @param {string} key */
  function begin(key) {
    const cells = columns.map(({ name, isNumber }) => element("td", { "data-name": name, class: isNumber && "number" }));
    const made = { line: element("tr", {}, cells), texts: /** @type {string[]} */ ([]) };
    known.set(key, made);
    return made;
  }

  return { table, update };
}
