/**
 * Line charts over time or a number, and bar charts by name. Colours are in chart.css.
 */
import { element, fill } from "./dom.js";
import { count } from "./format.js";

/** @typedef {{ name: string, points: [number, number][] }} Series Sorted by x. A time is in milliseconds. */
/**
 * @typedef {object} Axes
 * @property {boolean} [isTime] Whether x is a time.
 * @property {boolean} [isDate] Whether those times are local midnights that stand for days.
 * @property {string} x
 * @property {string} y
 * @property {(value: number) => string} [format] Formats y values.
 * @property {number} [height]
 * @property {boolean} [hasDots] Mark each point; for a few separate measurements.
 */

const SVG = "http://www.w3.org/2000/svg";
const LEFT = 58;
const RIGHT = 14;
const TOP = 10;
const BOTTOM = 26;
const TICK_PIXELS = { x: 90, y: 36 };
export const SERIES_MAX = 8;
export const BARS_MAX = 50;

/** Small numbers keep enough digits to tell the ticks of an axis apart. */
const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 2, maximumSignificantDigits: 3, roundingPriority: "morePrecision" });
const number = (/** @type {number} */ value) => numbers.format(value);

const dates = new Intl.DateTimeFormat("sv", { dateStyle: "short" });

const SECOND = 1000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const TIME_STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((step) => step * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((step) => step * MINUTE),
  ...[1, 2, 3, 6, 12].map((step) => step * HOUR),
  ...[1, 2, 7, 14, 30, 90, 365, 3650].map((step) => step * DAY),
];

/** A static line chart. @param {Series[]} series @param {Axes} axes */
export function lines(series, axes) {
  const { chart, update } = liveLines(axes);
  update(series);
  return chart;
}

/**
 * A line chart that is redrawn on each update and resize.
 * @param {Axes} axes
 * @returns {{ chart: HTMLElement, update: (series: Series[]) => void }}
 */
export function liveLines(axes) {
  const readout = element("p", { class: "readout quiet", "aria-hidden": "true" });
  const drawing = element("div", { class: "drawing" });
  const legend = element("ul", { class: "legend plain" });
  const chart = element("div", { class: "chart", role: "img" }, legend, drawing, readout);
  /** @type {Series[]} */
  let series = [];
  /** The pointer's position. @type {number | null} */
  let pointer = null;
  /** @type {(pixel: number | null) => void} */
  let read = () => {};

  function redraw() {
    if (series.length && drawing.clientWidth > 0) {
      const drawn = draw(series, axes, drawing.clientWidth, readout);
      fill(drawing, drawn.picture);
      read = drawn.read;
      read(pointer);
    }
  }

  new ResizeObserver(redraw).observe(drawing);
  drawing.addEventListener("pointermove", ({ clientX }) => {
    pointer = clientX - drawing.getBoundingClientRect().left;
    read(pointer);
  });
  drawing.addEventListener("pointerleave", () => {
    pointer = null;
    read(pointer);
  });

  /** @param {Series[]} all */
  function update(all) {
    const filled = all.filter(({ points }) => points.length);
    series = filled.slice(0, SERIES_MAX);
    const more = filled.length - series.length;
    const names = series.map(({ name }, place) => element("li", { class: `series-${place}` }, name));
    fill(legend, series.length > 1 && names, more > 0 && element("li", { class: "quiet" }, `${more} more`));
    chart.setAttribute("aria-label", describe(series, axes));
    redraw();
  }

  return { chart, update };
}

/** @param {Series[]} series @param {Axes} axes */
function describe(series, axes) {
  const format = axes.format ?? number;
  const spans = series.map(({ name, points }) => {
    const values = points.map(([, y]) => y);
    return `${name} from ${format(least(values))} to ${format(most(values))}`;
  });
  return `${axes.y} by ${axes.x}: ${spans.join("; ") || "nothing"}`;
}

/** @param {Series[]} series @param {Axes} axes @param {number} width @param {HTMLElement} readout */
function draw(series, axes, width, readout) {
  const height = axes.height ?? 280;
  const format = axes.format ?? number;
  const xs = series.flatMap(({ points }) => [points[0][0], points[points.length - 1][0]]);
  const ys = series.flatMap(({ points }) => [least(points.map(([, y]) => y)), most(points.map(([, y]) => y))]);
  const x = scale(least(xs), most(xs), LEFT, width - RIGHT);
  const yTicks = ticks(Math.min(0, least(ys)), most(ys), (height - TOP - BOTTOM) / TICK_PIXELS.y);
  const y = scale(yTicks[0], yTicks[yTicks.length - 1], height - BOTTOM, TOP);
  const xWanted = (width - LEFT - RIGHT) / TICK_PIXELS.x;
  const xTicks = axes.isTime ? timeTicks(x.from, x.to, xWanted, axes.isDate ? DAY : 0) : ticksWithin(x.from, x.to, xWanted);
  const timeFormat = axes.isDate ? dates : timeFormatOf(xTicks, x.to - x.from);
  const cursor = svg("line", { class: "cursor", y1: TOP, y2: height - BOTTOM });
  const picture = svg(
    "svg",
    { width, height, viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
    ...yTicks.map((tick) => svg("line", { class: "rule", x1: LEFT, x2: width - RIGHT, y1: y(tick), y2: y(tick) })),
    ...yTicks.map((tick) => svg("text", { x: LEFT - 8, y: y(tick) + 4, "text-anchor": "end" }, format(tick))),
    ...xTicks.map((tick) => {
      const text = axes.isTime ? timeFormat.format(tick) : number(tick);
      const isLast = x(tick) > width - RIGHT - 20;
      const at = isLast ? { x: width - 1, "text-anchor": "end" } : { x: x(tick), "text-anchor": "middle" };
      return svg("text", { ...at, y: height - 8 }, text);
    }),
    ...series.flatMap(({ points }, place) => {
      const thinned = thin(points, x).map(([px, py]) => [x(px).toFixed(1), y(py).toFixed(1)]);
      const path = svg("polyline", { class: `line series-${place}`, points: thinned.map((at) => at.join()).join(" ") });
      const hasDots = axes.hasDots || points.length === 1;
      const dots = hasDots ? thinned.map(([cx, cy]) => svg("circle", { class: `dot series-${place}`, cx, cy, r: 3.5 })) : [];
      return [path, ...dots];
    }),
    cursor,
  );

  /** Show the values at this position; null when the pointer has left. @param {number | null} pixel */
  function read(pixel) {
    cursor.setAttribute("visibility", pixel === null ? "hidden" : "visible");
    if (pixel === null) {
      readout.textContent = "";
      return;
    }
    const wanted = x.invert(pixel);
    const found = series.map(({ name, points }) => ({ name, point: nearest(points, wanted) }));
    const distance = (/** @type {typeof found[0]} */ one) => Math.abs(one.point[0] - wanted);
    const at = found.reduce((best, one) => (distance(one) < distance(best) ? one : best)).point[0];
    cursor.setAttribute("x1", String(x(at)));
    cursor.setAttribute("x2", String(x(at)));
    const values = found
      .filter(({ point }) => point[0] === at)
      .map(({ name, point }) => (series.length > 1 ? `${name} ${format(point[1])}` : format(point[1])));
    const where = axes.isDate ? dates.format(at) : axes.isTime ? new Date(at).toLocaleString("sv") : number(at);
    readout.textContent = `${where}: ${values.join(", ")}`;
  }

  return { picture, read };
}

/**
 * A horizontal bar chart of named values. Negative bars point left from zero. Null and what is not finite get no bar.
 * @param {[string, number | null][]} values
 * @param {{ format?: (value: number) => string }} [how]
 */
export function bars(values, { format = number } = {}) {
  const shown = values.slice(0, BARS_MAX);
  const ends = [0, ...shown.map(([, value]) => value ?? 0).filter(Number.isFinite)];
  const [lowest, span] = [least(ends), most(ends) - least(ends) || 1];
  const barOf = (/** @type {number} */ value) => {
    const bar = element("span", { class: value < 0 ? "bar negative" : "bar" });
    bar.style.marginLeft = `${((Math.min(value, 0) - lowest) / span) * 100}%`;
    bar.style.width = `${(Math.abs(value) / span) * 100}%`;
    return bar;
  };
  const rows = shown.map(([name, value]) => {
    return element(
      "li",
      {},
      element("span", { class: "name", title: name }, name),
      element("span", { class: "room" }, value !== null && Number.isFinite(value) && barOf(value)),
      element("span", { class: value === null ? "number quiet" : "number" }, value === null ? "NULL" : format(value)),
    );
  });
  const more = values.length - shown.length;
  return element("ul", { class: "bars plain" }, rows, more > 0 && element("li", { class: "quiet" }, `${count(more)} more`));
}

/**
 * @param {number} from @param {number} to @param {number} start The pixel position of `from`.
 * @param {number} end
 */
function scale(from, to, start, end) {
  const span = to - from || 1;
  const at = (/** @type {number} */ value) => (to === from ? (start + end) / 2 : start + ((value - from) / span) * (end - start));
  const invert = (/** @type {number} */ pixel) => from + ((pixel - start) / (end - start)) * span;
  return Object.assign(at, { from, to, invert });
}

/** About `wanted` round numbers that enclose the range. @param {number} from @param {number} to @param {number} wanted */
function ticks(from, to, wanted) {
  const span = to - from || Math.abs(to) || 1;
  const rough = span / Math.max(1, wanted);
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  const first = Math.floor(from / step);
  const last = Math.max(first + 1, Math.ceil(to / step));
  return Array.from({ length: last - first + 1 }, (_, place) => Number(((first + place) * step).toPrecision(12)));
}

/** @param {number} from @param {number} to @param {number} wanted */
function ticksWithin(from, to, wanted) {
  return from === to ? [from] : ticks(from, to, wanted).filter((tick) => tick >= from && tick <= to);
}

/**
 * Ticks at full minutes, hours or days in the browser's time zone.
 * @param {number} from @param {number} to @param {number} wanted @param {number} stepMin
 */
function timeTicks(from, to, wanted, stepMin) {
  if (from === to) {
    return [from];
  }
  const step = TIME_STEPS.find((one) => one >= stepMin && (to - from) / one <= wanted) ?? (to - from) / wanted;
  const offset = new Date(from).getTimezoneOffset() * MINUTE;
  const found = [];
  for (let tick = Math.ceil((from - offset) / step) * step + offset; tick <= to + HOUR; tick += step) {
    // Daylight saving time changes the offset, which would move a midnight into the day before.
    const local = step < DAY ? tick : new Date(tick + 12 * HOUR).setHours(0, 0, 0, 0);
    if (local >= from && local <= to) {
      found.push(local);
    }
  }
  return found.length ? found : [from];
}

/** @param {number[]} found @param {number} span */
function timeFormatOf(found, span) {
  const step = found.length > 1 ? found[1] - found[0] : span;
  if (step >= DAY - HOUR) {
    return dates;
  }
  /** @type {Intl.DateTimeFormatOptions} */
  const clock = { hour: "2-digit", minute: "2-digit", second: step < MINUTE ? "2-digit" : undefined };
  return span > DAY ? new Intl.DateTimeFormat("en-GB", { ...clock, month: "short", day: "numeric" }) : new Intl.DateTimeFormat("sv", clock);
}

/** No more than four points for each pixel: first, lowest, highest, last. @param {[number, number][]} points
 * @param {(value: number) => number} x @returns {[number, number][]} */
function thin(points, x) {
  if (points.length < 2000) {
    return points;
  }
  /** @type {Map<number, [number, number][]>} */
  const columns = new Map();
  for (const point of points) {
    const pixel = Math.round(x(point[0]));
    const kept = columns.get(pixel);
    if (!kept) {
      columns.set(pixel, [point, point, point, point]);
    } else {
      kept[1] = point[1] < kept[1][1] ? point : kept[1];
      kept[2] = point[1] > kept[2][1] ? point : kept[2];
      kept[3] = point;
    }
  }
  return [...columns.values()].flat();
}

/** @param {[number, number][]} points @param {number} wanted */
function nearest(points, wanted) {
  let [low, high] = [0, points.length - 1];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (points[middle][0] < wanted) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  const [before, after] = [points[Math.max(0, low - 1)], points[low]];
  return wanted - before[0] < after[0] - wanted ? before : after;
}

/** @param {number[]} values */
function least(values) {
  return values.reduce((best, value) => Math.min(best, value), Infinity);
}

/** @param {number[]} values */
function most(values) {
  return values.reduce((best, value) => Math.max(best, value), -Infinity);
}

/** @param {string} tag @param {Record<string, string | number>} attributes @param {...(Node | string)} children */
function svg(tag, attributes, ...children) {
  const made = /** @type {SVGElement} */ (document.createElementNS(SVG, tag));
  for (const [name, value] of Object.entries(attributes)) {
    made.setAttribute(name, String(value));
  }
  made.append(...children);
  return made;
}
