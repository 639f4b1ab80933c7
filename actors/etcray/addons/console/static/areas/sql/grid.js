/**
 * A result as a grid. Only the visible rows are in the DOM.
 */
import { nameOf } from "../../shared/bytes.js";
import { element, fill, quiet } from "../../shared/dom.js";
import { count } from "../../shared/format.js";

const ROW_PIXELS = 26;
const BEYOND = 8;
/** The number of rows sampled for a column's width, and the limits of that width in characters. */
const LOOKED_AT = 200;
const [NARROW, WIDE] = [6, 44];
/** The most characters shown in a cell. The selected cell's value is shown in full separately. */
const SHOWN_MAX = 500;
/** Cells use the browser's time zone. The selected value shows the time as it was received. */
const clock = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const NUMBERS = /^(U?(TINY|SMALL|BIG|HUGE)?INT(EGER)?|DECIMAL.*|FLOAT|DOUBLE)$/;

/** @param {string} type */
export const isNumber = (type) => NUMBERS.test(type);
/** @param {string} type */
export const isTime = (type) => /^(TIMESTAMP.*|DATE)$/.test(type);

/** A value as text. @param {any} value @param {string} type */
export function textOf(value, type) {
  if (value === null) {
    return "NULL";
  }
  if (type === "BLOB") {
    return nameOf(value);
  }
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

/** @param {any} value @param {string} type */
function show(value, type) {
  if (value === null) {
    return quiet("NULL");
  }
  const moment = type === "TIMESTAMP WITH TIME ZONE" ? Date.parse(value) : NaN;
  if (!Number.isNaN(moment)) {
    return clock.format(moment) + (value.match(/\.\d{1,3}/)?.[0] ?? "");
  }
  return textOf(value, type).slice(0, SHOWN_MAX).replace(/[\r\n]+/g, " ⏎ ");
}

/** @param {SqlAnswer} answer */
export function makeGrid({ columns, rows }) {
  const widths = columns.map(({ name, type }, column) => {
    const lengths = rows.slice(0, LOOKED_AT).map((row) => (isTime(type) ? 23 : textOf(row[column], type).length));
    return Math.min(WIDE, Math.max(NARROW, name.length, ...lengths)) + 3;
  });
  const template = widths.map((width) => `minmax(${width}ch, ${width}fr)`).join(" ");
  const head = element(
    "div",
    { class: "row head", role: "row", "aria-rowindex": 1 },
    columns.map(({ name, type }) =>
      element("span", { role: "columnheader", class: isNumber(type) && "number", title: type }, name),
    ),
  );
  const body = element("div", { class: "body", role: "rowgroup" });
  const table = element(
    "div",
    { class: "grid", role: "grid", tabindex: 0, "aria-label": "Result", "aria-rowcount": rows.length + 1 },
    head,
    body,
  );
  const whole = element("pre", { class: "whole", "aria-live": "polite" });
  const wholeName = element("h3");
  const detail = element("section", { class: "cell-detail", "aria-label": "Chosen value", hidden: true }, wholeName, whole);
  table.style.setProperty("--columns", template);
  table.style.setProperty("--width", `${widths.reduce((sum, width) => sum + width, 0)}ch`);
  body.style.height = `${rows.length * ROW_PIXELS}px`;
  let [row, column] = [-1, 0];

  function render() {
    const first = Math.max(0, Math.floor(table.scrollTop / ROW_PIXELS) - BEYOND);
    const last = Math.min(rows.length, first + Math.ceil(table.clientHeight / ROW_PIXELS) + 2 * BEYOND);
    const shown = rows.slice(first, last).map((values, place) => {
      const number = first + place;
      const line = element(
        "div",
        { class: "row", role: "row", "aria-rowindex": number + 2 },
        columns.map(({ type }, at) => {
          const isChosen = number === row && at === column;
          const attributes = { role: "gridcell", class: isNumber(type) && "number", "aria-selected": isChosen && "true" };
          return element("span", { ...attributes, id: isChosen && "chosen-cell", "data-column": at }, show(values[at], type));
        }),
      );
      line.style.top = `${number * ROW_PIXELS}px`;
      return line;
    });
    fill(body, shown);
  }

  /** @param {number} toRow @param {number} toColumn */
  function choose(toRow, toColumn) {
    row = Math.min(rows.length - 1, Math.max(0, toRow));
    column = Math.min(columns.length - 1, Math.max(0, toColumn));
    const top = row * ROW_PIXELS;
    const room = table.clientHeight - head.offsetHeight;
    if (top < table.scrollTop || top + ROW_PIXELS > table.scrollTop + room) {
      table.scrollTop = top < table.scrollTop ? top : top + ROW_PIXELS - room;
    }
    render();
    const cell = document.getElementById("chosen-cell");
    cell?.scrollIntoView({ block: "nearest", inline: "nearest" });
    table.setAttribute("aria-activedescendant", "chosen-cell");
    const { name, type } = columns[column];
    wholeName.textContent = `${name}, row ${count(row + 1)}`;
    whole.textContent = textOf(rows[row][column], type);
    detail.hidden = false;
  }

  table.addEventListener("scroll", render, { passive: true });
  new ResizeObserver(render).observe(table);
  table.addEventListener("click", (event) => {
    const cell = /** @type {HTMLElement} */ (event.target).closest("[role=gridcell]");
    const line = cell?.parentElement;
    if (cell && line) {
      choose(Number(line.getAttribute("aria-rowindex")) - 2, Number(cell.getAttribute("data-column")));
    }
  });
  table.addEventListener("keydown", (event) => {
    const page = Math.floor(table.clientHeight / ROW_PIXELS) - 2;
    const isFar = event.ctrlKey || event.metaKey;
    /** @type {Record<string, [number, number]>} */
    const moves = {
      ArrowUp: [row - 1, column],
      ArrowDown: [row + 1, column],
      ArrowLeft: [row, column - 1],
      ArrowRight: [row, column + 1],
      PageUp: [row - page, column],
      PageDown: [row + page, column],
      Home: isFar ? [0, 0] : [row, 0],
      End: isFar ? [rows.length - 1, columns.length - 1] : [row, columns.length - 1],
    };
    if (event.key in moves && rows.length) {
      event.preventDefault();
      choose(...moves[event.key]);
    }
  });
  table.addEventListener("copy", (event) => {
    if (row >= 0 && getSelection()?.isCollapsed) {
      event.clipboardData?.setData("text/plain", textOf(rows[row][column], columns[column].type));
      event.preventDefault();
    }
  });
  return element("div", { class: "grid-place" }, table, detail);
}
