/**
 * Line charts over time or a number, and bar charts by name. Colours are in chart.css.
 */
import { bisector, max, min } from "../vendor/d3.js";
import { numberText, positionText, ticksOf, widened } from "./axes.js";
import { element, fill } from "./dom.js";
import { count } from "./format.js";

/** @typedef {[x: number, y: number, isPartial?: boolean]} Point A partial count is drawn as a ring, apart from the line. */
/** @typedef {{ name: string, points: Point[] }} Series Sorted by x. */
/** @typedef {{ kind: Kind, x: string, y: string, height?: number }} Axes `kind` is that of x. */

const SVG = "http://www.w3.org/2000/svg";
const RIGHT = 14;
const TOP = 10;
const BOTTOM = 26;
const GAP = 8;
/** No digit of a label is wider. */
const CHARACTER_PIXELS = 7.7;
const TICK_PIXELS = { x: 90, y: 45 };
/** There is a colour for each. */
export const SERIES_MAX = 8;
export const BARS_MAX = 50;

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
    series = all.filter(({ points }) => points.length);
    fill(legend, series.length > 1 && series.map(({ name }, place) => element("li", { class: `series-${place}` }, name)));
    chart.setAttribute("aria-label", describe(series, axes));
    redraw();
  }

  return { chart, update };
}

/** @param {Series[]} series @param {Axes} axes */
function describe(series, axes) {
  const spans = series.map(({ name, points }) => {
    const values = points.map(([, y]) => y);
    return `${name} from ${numberText(min(values))} to ${numberText(max(values))}`;
  });
  return `${axes.y} by ${axes.x}: ${spans.join("; ") || "nothing"}`;
}

/** @param {Series[]} series @param {Axes} axes @param {number} width @param {HTMLElement} readout */
function draw(series, axes, width, readout) {
  const height = axes.height ?? 280;
  const xs = series.flatMap(({ points }) => [points[0][0], points[points.length - 1][0]]);
  const ys = [0, ...series.flatMap(({ points }) => points.map(([, y]) => y))];
  const yWanted = (height - TOP - BOTTOM) / TICK_PIXELS.y;
  const [low, high] = widened(min(ys), max(ys) || (min(ys) ? 0 : 1), yWanted);
  const y = scale(low, high, height - BOTTOM, TOP);
  const yTicks = ticksOf(low, high, yWanted, "number");
  const left = max(yTicks.map(({ label }) => label.length)) * CHARACTER_PIXELS + GAP;
  const x = scale(min(xs), max(xs), left, width - RIGHT);
  const cursor = svg("line", { class: "cursor", y1: TOP, y2: height - BOTTOM });
  const picture = svg(
    "svg",
    { width, height, viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true" },
    ...yTicks.flatMap(({ value, label }) => [
      svg("line", { class: "rule y", x1: left, x2: width - RIGHT, y1: y(value), y2: y(value) }),
      svg("text", { class: "y", x: left - GAP, y: y(value) + 4, "text-anchor": "end" }, label),
    ]),
    ...fittingTicks(x, axes.kind, width).flatMap(({ value, label, middle }) => [
      svg("line", { class: "rule x", x1: x(value), x2: x(value), y1: TOP, y2: height - BOTTOM + 4 }),
      svg("text", { class: "x", x: middle, y: height - 8, "text-anchor": "middle" }, label),
    ]),
    ...series.flatMap(({ points }, place) => {
      const at = (/** @type {Point} */ point) => [x(point[0]).toFixed(1), y(point[1]).toFixed(1)];
      const mark = (/** @type {string} */ form) => (/** @type {Point} */ point) =>
        svg("circle", { class: `${form} series-${place}`, cx: at(point)[0], cy: at(point)[1], r: 3.5 });
      const joined = thin(points.filter((point) => !point[2]), x);
      const isOneSpot = joined.every((point) => point[0] === joined[0][0] && point[1] === joined[0][1]);
      return [
        svg("polyline", { class: `line series-${place}`, points: joined.map(at).join(" ") }),
        ...(isOneSpot ? joined.slice(0, 1) : []).map(mark("dot")),
        ...points.filter((point) => point[2]).map(mark("ring")),
      ];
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
    const { center } = bisector((/** @type {Point} */ point) => x(point[0]));
    const found = series.map(({ name, points }) => ({ name, point: points[center(points, pixel)] }));
    const distance = (/** @type {typeof found[0]} */ one) => Math.abs(x(one.point[0]) - pixel);
    const at = found.reduce((best, one) => (distance(one) < distance(best) ? one : best)).point[0];
    cursor.setAttribute("x1", String(x(at)));
    cursor.setAttribute("x2", String(x(at)));
    const values = found
      .filter(({ point }) => point[0] === at)
      .map(({ name, point }) => `${series.length > 1 ? `${name} ` : ""}${numberText(point[1])}${point[2] ? " (partial)" : ""}`);
    readout.textContent = `${positionText(at, axes.kind)}: ${values.join(", ")}`;
  }

  return { picture, read };
}

/**
 * A horizontal bar chart of named values. Negative bars point left from zero. Null and what is not finite get no bar.
 * @param {[string, number | null][]} values
 */
export function bars(values) {
  const shown = values.slice(0, BARS_MAX);
  const ends = [0, ...shown.map(([, value]) => value ?? 0).filter(Number.isFinite)];
  const percent = scale(min(ends), max(ends), 0, 100);
  const barOf = (/** @type {number} */ value) => {
    const bar = element("span", { class: `bar series-${value < 0 ? 1 : 0}` });
    bar.style.marginLeft = `${percent(Math.min(value, 0))}%`;
    bar.style.width = `${Math.abs(percent(value) - percent(0))}%`;
    return bar;
  };
  const rows = shown.map(([name, value]) => {
    return element(
      "li",
      {},
      element("span", { class: "name", title: name }, name),
      element("span", { class: "room" }, value !== null && Number.isFinite(value) && barOf(value)),
      element("span", { class: value === null ? "number quiet" : "number" }, value === null ? "NULL" : numberText(value)),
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
  // The distance between the largest numbers would overflow.
  const unit = Number.isFinite(to - from) ? 1 : 2;
  const share = (/** @type {number} */ value) => (to === from ? 0.5 : (value / unit - from / unit) / (to / unit - from / unit));
  return Object.assign((/** @type {number} */ value) => start + share(value) * (end - start), { from, to });
}

/**
 * The most ticks whose labels stay apart and inside the picture.
 * @param {ReturnType<typeof scale>} x @param {Kind} kind @param {number} width
 */
function fittingTicks(x, kind, width) {
  for (let wanted = Math.ceil(width / TICK_PIXELS.x); ; wanted--) {
    const placed = ticksOf(x.from, x.to, wanted, kind).map(({ value, label }) => {
      const half = (label.length * CHARACTER_PIXELS) / 2;
      return { value, label, half, middle: Math.max(half, Math.min(width - half, x(value))) };
    });
    if (placed.slice(1).every((one, at) => one.middle - placed[at].middle >= one.half + placed[at].half + GAP)) {
      return placed;
    }
    if (wanted <= 1) {
      return placed.slice(0, 1);
    }
  }
}

/** No more than four points for each pixel: first, lowest, highest, last. @param {Point[]} points
 * @param {(value: number) => number} x @returns {Point[]} */
function thin(points, x) {
  if (points.length < 2000) {
    return points;
  }
  /** @type {Map<number, Point[]>} */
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

/** @param {string} tag @param {Record<string, string | number>} attributes @param {...(Node | string)} children */
function svg(tag, attributes, ...children) {
  const made = /** @type {SVGElement} */ (document.createElementNS(SVG, tag));
  for (const [name, value] of Object.entries(attributes)) {
    made.setAttribute(name, String(value));
  }
  made.append(...children);
  return made;
}
