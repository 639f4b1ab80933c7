/**
 * A result as a plot. The column types determine the available choices.
 */
import { BARS_MAX, bars, lines } from "../../shared/chart.js";
import { element, fill } from "../../shared/dom.js";
import { isNumber, isTime, textOf } from "./grid.js";

/** @import { SqlAnswer } from "../../shared/calls.js" */
/** @import { Series } from "../../shared/chart.js" */

const NOTHING = -1;

/** Whether there is anything to draw. @param {SqlAnswer} answer */
export function canPlot({ columns, rows }) {
  return rows.length > 0 && columns.some(({ type }) => isNumber(type) || isTime(type));
}

/** @param {SqlAnswer} answer */
export function makePlot({ columns, rows }) {
  const numbers = places((type) => isNumber(type));
  const times = places((type) => isTime(type));
  const names = places((type) => !isNumber(type) && !isTime(type));
  const few = rows.length <= BARS_MAX ? names : [];
  const across = select("Across", [...times, ...numbers, ...names], times[0] ?? few[0] ?? numbers[0]);
  const free = numbers.find((one) => one !== Number(across.value));
  const up = select("Up", [...numbers, NOTHING], free ?? NOTHING, "count of rows");
  const apart = select("One line per", [NOTHING, ...names], times.length && names.length ? names[0] : NOTHING, "none");
  const labels = [across, up, apart].map((one) => element("label", {}, `${one.getAttribute("aria-label")} `, one));
  const drawing = element("div");

  /** @param {(type: string) => boolean} isFit */
  function places(isFit) {
    return columns.flatMap(({ type }, place) => (isFit(type) ? [place] : []));
  }

  /** @param {string} label @param {number[]} choices @param {number} chosen @param {string} [nothing] */
  function select(label, choices, chosen, nothing = "") {
    const options = choices.map((place) =>
      element("option", { value: place, selected: place === chosen }, place === NOTHING ? nothing : columns[place].name),
    );
    return element("select", { "aria-label": label, onchange: () => draw() }, options);
  }

  function draw() {
    const [x, y, by] = [across, up, apart].map((one) => Number(one.value));
    const isNamed = names.includes(x);
    const isApart = !isNamed && by !== NOTHING;
    labels[2].hidden = isNamed || names.length === 0;
    const height = (/** @type {any[]} */ row) => (y === NOTHING ? 1 : Number(row[y]));
    const yName = y === NOTHING ? "rows" : columns[y].name;
    if (isNamed) {
      const values = sum(rows.map((row) => [textOf(row[x], columns[x].type), row[y] === null ? null : height(row)]));
      fill(drawing, bars([...values].toSorted((one, other) => (other[1] ?? -Infinity) - (one[1] ?? -Infinity))));
      return;
    }
    const isMoment = isTime(columns[x].type);
    const isDate = columns[x].type === "DATE";
    // A date alone would be parsed as midnight in UTC.
    const numberOf = isMoment ? (/** @type {any} */ value) => Date.parse(isDate ? `${value}T00:00` : value) : Number;
    /** @type {Map<string, [number, number][]>} */
    const groups = new Map();
    for (const row of rows) {
      const name = isApart ? textOf(row[by], columns[by].type) : yName;
      const point = /** @type {[number, number]} */ ([row[x] === null ? NaN : numberOf(row[x]), row[y] === null ? NaN : height(row)]);
      if (point.every(Number.isFinite)) {
        groups.set(name, groups.get(name) ?? []);
        groups.get(name)?.push(point);
      }
    }
    /** @type {Series[]} */
    const series = [...groups].map(([name, points]) => ({
      name,
      points: (y === NOTHING ? (isDate ? daily : binned)(points) : points).toSorted((one, other) => one[0] - other[0]),
    }));
    series.sort((one, other) => other.points.length - one.points.length);
    fill(drawing, lines(series, { isTime: isMoment, isDate, x: columns[x].name, y: yName }));
  }

  draw();
  return element("div", { class: "plot" }, element("div", { class: "buttons" }, labels), drawing);
}

/** As in SQL, a sum is null if all its values are. @param {[string, number | null][]} values */
function sum(values) {
  /** @type {Map<string, number | null>} */
  const sums = new Map();
  for (const [name, value] of values) {
    const before = sums.get(name) ?? null;
    sums.set(name, value === null ? before : (before ?? 0) + value);
  }
  return sums;
}

/** The number of points on each day, with zeros at the ends of a pause. @param {[number, number][]} points @returns {[number, number][]} */
function daily(points) {
  /** @type {Map<number, number>} */
  const counts = new Map();
  for (const [day] of points) {
    counts.set(day, (counts.get(day) ?? 0) + 1);
  }
  const days = [...counts.keys()].toSorted((one, other) => one - other);
  const beside = (/** @type {number} */ day, /** @type {number} */ step) => new Date(day).setDate(new Date(day).getDate() + step);
  for (const day of [...days.slice(1).map((one) => beside(one, -1)), ...days.slice(0, -1).map((one) => beside(one, 1))]) {
    counts.set(day, counts.get(day) ?? 0);
  }
  return [...counts];
}

const BINS = 60;

/** A histogram with bins of equal width. @param {[number, number][]} points @returns {[number, number][]} */
function binned(points) {
  const xs = points.map(([x]) => x);
  const from = xs.reduce((best, x) => Math.min(best, x), Infinity);
  const size = (xs.reduce((best, x) => Math.max(best, x), -Infinity) - from) / BINS || 1;
  const counts = new Array(BINS + 1).fill(0);
  for (const x of xs) {
    counts[Math.floor((x - from) / size)]++;
  }
  return counts.map((found, place) => [from + place * size, found]);
}
