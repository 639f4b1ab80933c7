/**
 * A result as a plot. The column types determine the available choices.
 */
import { BARS_MAX, SERIES_MAX, bars, lines } from "../../shared/chart.js";
import { buttons, element, fill } from "../../shared/dom.js";
import { count, several } from "../../shared/format.js";
import { makeBins } from "./bins.js";
import { isNumber, isTime, textOf } from "./grid.js";

/** @import { Point } from "../../shared/chart.js" */

const NOTHING = -1;

/** Whether there is anything to draw. @param {SqlAnswer} answer */
export function canPlot({ columns, rows }) {
  return rows.length > 0 && columns.some(({ type }) => isNumber(type) || isTime(type));
}

/** @param {SqlAnswer} answer */
export function makePlot(answer) {
  const { columns, rows } = answer;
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
    labels[2].hidden = isNamed || names.length === 0;
    fill(drawing, isNamed ? drawBars(answer, x, y) : drawLines(answer, x, y, by));
  }

  draw();
  return element("div", { class: "plot" }, buttons(labels), drawing);
}

/** @param {...(string | false)} sentences */
function caption(...sentences) {
  return element("p", { class: "caption quiet" }, sentences.filter(Boolean).join(" "));
}

/** NULL and the text "NULL" are two groups. @param {SqlAnswer["rows"]} rows @param {number} column @param {string} type */
function groupsOf(rows, column, type) {
  const groups = Map.groupBy(rows, (row) => JSON.stringify(row[column]));
  return [...groups.values()].map((members) => ({ name: textOf(members[0][column], type), members }));
}

/** @param {SqlAnswer} answer @param {number} x @param {number} y */
function drawBars({ columns, rows }, x, y) {
  const groups = groupsOf(rows, x, columns[x].type);
  /** @type {[string, number | null][]} */
  const sums = groups.map(({ name, members }) => {
    if (y === NOTHING) {
      return [name, members.length];
    }
    // As in SQL, a sum is null if all its values are.
    const values = members.filter((row) => row[y] !== null).map((row) => Number(row[y]));
    const sum = values.length ? values.reduce((one, other) => one + other) : null;
    return [members.length > 1 ? `${name} (sum of ${count(members.length)} rows)` : name, sum];
  });
  const rank = (/** @type {number | null} */ sum) => (sum === null || Number.isNaN(sum) ? -Infinity : sum);
  const isSum = y !== NOTHING && groups.length < rows.length;
  return [
    caption(`${y === NOTHING ? "Rows" : columns[y].name} by ${columns[x].name}.`, isSum && `Rows with the same ${columns[x].name} are added up.`),
    bars(sums.toSorted((one, other) => rank(other[1]) - rank(one[1]))),
  ];
}

/** @param {string} type @returns {Kind} */
function kindOf(type) {
  return isNumber(type) ? "number" : type === "DATE" ? "date" : type === "TIMESTAMP WITH TIME ZONE" ? "instant" : "timestamp";
}

/** NaN if the value has no place on an axis. @param {any} value @param {Kind} kind */
function positionOf(value, kind) {
  if (value === null) {
    return NaN;
  }
  return kind === "number" ? Number(value) : Date.parse(value + { instant: "", timestamp: "Z", date: "T00:00Z" }[kind]);
}

/** @param {SqlAnswer} answer @param {number} x @param {number} y @param {number} by */
function drawLines({ columns, rows }, x, y, by) {
  const kind = kindOf(columns[x].type);
  const usable = rows
    .map((row) => [positionOf(row[x], kind), y === NOTHING ? 1 : positionOf(row[y], "number"), row[by]])
    .filter(([across, up]) => Number.isFinite(across) && Number.isFinite(up));
  const leftOut = usable.length < rows.length && `Not drawn: ${several(rows.length - usable.length, "row")} with NULL or no finite value.`;
  if (!usable.length) {
    return caption(leftOut);
  }
  const bins = y === NOTHING && makeBins(usable.map(([across]) => across), kind);
  const yName = bins ? `Rows per ${bins.width}` : columns[y].name;
  const groups = by === NOTHING ? [{ name: yName, members: usable }] : groupsOf(usable, 2, columns[by].type);
  const largest = groups.toSorted((one, other) => other.members.length - one.members.length).slice(0, SERIES_MAX);
  const series = largest.map(({ name, members }) => ({
    name,
    points: bins
      ? bins.count(members.map(([across]) => across))
      : members.map(([across, up]) => /** @type {Point} */ ([across, up])).toSorted((one, other) => one[0] - other[0]),
  }));
  return [
    caption(
      bins ? `${yName} of ${columns[x].name}, drawn at the start of each bin.` : `${yName} by ${columns[x].name}.`,
      series[0].points.some((point) => point[2]) && "A ring is a partial bin: the rows begin or end inside it.",
      groups.length > SERIES_MAX && `Of ${count(groups.length)} lines, the ${SERIES_MAX} with the most rows are drawn.`,
      leftOut,
    ),
    lines(series, { kind, x: columns[x].name, y: yName }),
  ];
}
