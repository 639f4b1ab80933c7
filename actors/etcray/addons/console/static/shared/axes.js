/**
 * The ticks of an axis, and the text of numbers and times in charts. D3 chooses the ticks.
 */
import { nice, ticks, timeTicks, utcTicks } from "../vendor/d3.js";

/**
 * @typedef {"number" | "instant" | "timestamp" | "date"} Kind Times are in milliseconds. An instant is shown in the
 * browser's time zone. A timestamp or date has no zone, so it is kept and shown as UTC, which skips no hour.
 */
/** @typedef {{ value: number, label: string }} Tick */

export const DAY = 86_400_000;

/** Outside these limits, the search for round numbers would overflow. */
const canRound = (/** @type {number} */ from, /** @type {number} */ to) => to - from > 1e-300 && Math.max(-from, to) < 1e307;

/**
 * Without `digits`, a number keeps its whole part and at least six digits.
 * @param {number} value @param {number} [digits] @param {number} [size] The magnitude that decides on the notation.
 */
export function numberText(value, digits, size = Math.abs(value)) {
  const isPlain = !value || (size >= 1e-5 && size <= Number.MAX_SAFE_INTEGER);
  return (value === 0 ? 0 : value).toLocaleString("en", {
    notation: isPlain ? "standard" : "scientific",
    maximumSignificantDigits: digits ?? 6,
    ...(!digits && { maximumFractionDigits: 2, roundingPriority: "morePrecision" }),
  });
}

/** `["2026-11-01", "09:30:00.250"]` @param {number} value @param {Kind} kind */
function timeParts(value, kind) {
  const offset = kind === "instant" ? new Date(value).getTimezoneOffset() * 60_000 : 0;
  return new Date(value - offset).toISOString().slice(0, -1).split("T");
}

/** The whole text of a position on an axis. @param {number} value @param {Kind} kind */
export function positionText(value, kind) {
  if (kind === "number") {
    return numberText(value, 17);
  }
  const [day, clock] = timeParts(value, kind);
  return kind === "date" ? day : `${day} ${clock.replace(".000", "")}`;
}

/** The range, widened to round numbers. @param {number} from @param {number} to @param {number} wanted @returns {number[]} */
export function widened(from, to, wanted) {
  return canRound(from, to) ? nice(from, to, wanted) : [from, to];
}

/** About `wanted` ticks within the range. @param {number} from @param {number} to @param {number} wanted @param {Kind} kind @returns {Tick[]} */
export function ticksOf(from, to, wanted, kind) {
  const find = { number: ticks, instant: timeTicks, timestamp: utcTicks, date: utcTicks }[kind];
  /** @type {number[]} */
  const found = (canRound(from, to) ? find(from, to, wanted) : []).map(Number);
  const round = found.filter((one) => kind !== "date" || one % DAY === 0);
  const values = [...new Set(round.length > 1 ? round : [from, to])];
  if (kind === "number") {
    const size = Math.max(-from, to);
    const digits = round.length > 1 ? Math.min(17, Math.ceil(Math.log10(size / (values[1] - values[0]))) + 2) : 17;
    return values.map((value) => ({ value, label: numberText(value, digits, size) }));
  }
  const parts = values.map((value) => timeParts(value, kind));
  // The labels leave out the end that is zero in all of them, and the date if it is today.
  const length = [0, 5, 8].find((kept) => parts.every(([, clock]) => !/[1-9]/.test(clock.slice(kept))));
  const isToday = length !== 0 && parts.every(([day]) => day === timeParts(Date.now(), "instant")[0]);
  return parts.map(([day, clock], at) => ({ value: values[at], label: `${isToday ? "" : day} ${clock.slice(0, length)}`.trim() }));
}
