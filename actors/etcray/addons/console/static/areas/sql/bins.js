/**
 * The bins in which a plot counts rows. All lines of a plot share them, so that their heights can be compared.
 */
import { DAY, numberText } from "../../shared/axes.js";
import { duration } from "../../shared/format.js";
import { bisector, min } from "../../vendor/d3.js";

/** @import { Point } from "../../shared/chart.js" */

const BINS_MAX = 60;
/** Decimal fractions are inexact, so distances that differ by this factor count as equal. */
const TOLERANCE = 1 + 1e-6;
/** Each of these divides a day. */
const CLOCK_WIDTHS = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
  ...[1000, 60_000].flatMap((unit) => [1, 2, 5, 10, 15, 30].map((step) => step * unit)),
  ...[1, 2, 3, 6, 12].map((step) => step * 3_600_000),
];

/**
 * Bins of one round width that cover these positions. `count` gives a point at the start of each bin.
 * @param {number[]} all @param {Kind} kind @returns {{ width: string, count: (positions: number[]) => Point[] }}
 */
export function makeBins(all, kind) {
  const sorted = [...new Set(all)].toSorted((one, other) => one - other);
  const [from, to] = [sorted[0], sorted[sorted.length - 1]];
  // Bins narrower than the least distance between rows would be empty in turns.
  const grain = min(sorted.slice(1), (/** @type {number} */ one, /** @type {number} */ at) => one - sorted[at]) ?? 1;
  const least = Math.max(to / BINS_MAX - from / BINS_MAX, Math.min(grain, 1e307) / TOLERANCE);
  const { width, edge } = kind === "number" ? numberEdges(from, to, least) : timeEdges(from, least, kind);
  // The division that finds the first edge may be off by one.
  const first = [1, 0].find((place) => edge(place) <= from) ?? -1;
  const edges = [edge(first)];
  while (edges[edges.length - 1] <= to) {
    edges.push(edge(first + edges.length));
  }
  // A bin at an end is partial if it has room for rows beyond those of the result.
  const isPartial = (/** @type {number} */ at) =>
    sorted.length > 1 && (from - edges[at] > grain / TOLERANCE || edges[at + 1] - to > grain * TOLERANCE);
  const { right } = bisector(Number);
  return {
    width,
    count(positions) {
      /** @type {Point[]} */
      const points = edges.slice(0, -1).map((start, at) => [start, 0, isPartial(at)]);
      for (const position of positions) {
        points[right(edges, position) - 1][1]++;
      }
      return points;
    },
  };
}

/** The least of 1, 2 or 5 times a power of ten that reaches this size. @param {number} least */
function roundUp(least) {
  const power = Math.floor(Math.log10(least));
  const factor = [1, 2, 5].find((one) => one * 10 ** power >= least) ?? 10;
  return (/** @type {number} */ times) => Math.max(-Number.MAX_VALUE, Number(`${times * factor}e${power}`));
}

/** @param {number} from @param {number} to @param {number} least */
function numberEdges(from, to, least) {
  // Floating point cannot tell the edges of narrower bins apart.
  const multiple = roundUp(Math.max(least, Math.max(-from, to) * 2 ** -49, 1e-300));
  const first = Math.floor(from / multiple(1));
  return { width: numberText(multiple(1)), edge: (/** @type {number} */ place) => multiple(first + place) };
}

/** @param {number} from @param {number} least @param {Kind} kind */
function timeEdges(from, least, kind) {
  const width = CLOCK_WIDTHS.find((one) => one >= least && kind !== "date") ?? roundUp(Math.max(1, least / DAY))(1) * DAY;
  const midnight = new Date(from)[kind === "instant" ? "setHours" : "setUTCHours"](0, 0, 0, 0);
  const start = from - ((from - midnight) % width);
  return { width: duration(width / 1000), edge: (/** @type {number} */ place) => start + place * width };
}
