/**
 * Formats numbers with their units, and times in the browser's time zone.
 */
import { element } from "./dom.js";

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const significant = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** `1,234,567` @param {number | string | bigint} value */
export function count(value) {
  return numbers.format(typeof value === "string" ? BigInt(value) : value);
}

/** `1 key`, `1,234 keys` @param {number} value @param {string} one @param {string} [many] */
export function several(value, one, many = `${one}s`) {
  return `${count(value)} ${value === 1 ? one : many}`;
}

/** `1.2 MiB` @param {number | string} value */
export function bytes(value) {
  let rest = Number(value);
  let unit = 0;
  while (rest >= 1000 && unit < BYTE_UNITS.length - 1) {
    rest /= 1024;
    unit++;
  }
  return `${unit ? significant.format(rest) : rest} ${BYTE_UNITS[unit]}`;
}

/** `340 ms`, `1.2 s`, `5 min 20 s`, `3 h 4 min`, `12 d 3 h` @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) {
    return seconds < 0.001 ? `${significant.format(seconds * 1e6)} µs` : `${significant.format(seconds * 1e3)} ms`;
  }
  if (seconds < 60) {
    return `${significant.format(seconds)} s`;
  }
  const whole = Math.round(seconds);
  /** @type {[number, string, number, string][]} */
  const steps = [
    [86400, "d", 3600, "h"],
    [3600, "h", 60, "min"],
    [60, "min", 1, "s"],
  ];
  const [large, largeName, small, smallName] = steps.find(([size]) => whole >= size) ?? steps[2];
  const rest = Math.floor((whole % large) / small);
  return `${Math.floor(whole / large)} ${largeName}${rest ? ` ${rest} ${smallName}` : ""}`;
}

const clock = new Intl.DateTimeFormat("sv", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("sv", { dateStyle: "short" });
const exact = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "long" });

/**
 * A time in the browser's time zone, without the date if it is today. A click toggles all times between this and
 * the full form with date, fraction and zone. The tooltip also shows the exact time.
 * @param {Date | string} value An ISO 8601 text may have microseconds.
 */
export function time(value) {
  const date = new Date(value);
  const iso = typeof value === "string" ? value : date.toISOString();
  const isToday = day.format(date) === day.format(new Date());
  const fraction = iso.match(/\.\d+/)?.[0] ?? "";
  const long = exact.format(date).replace(/(\d\d:\d\d:\d\d)/, `$1${fraction}`);
  return element(
    "time",
    { datetime: iso, title: `${long}, ${iso.replace("T", " ")}` },
    element("span", { class: "short" }, `${isToday ? "" : `${day.format(date)} `}${clock.format(date)}`),
    element("span", { class: "exact" }, long),
  );
}

document.addEventListener("click", (event) => {
  if (event.target instanceof Element && event.target.closest("time")) {
    document.documentElement.classList.toggle("exact-times");
  }
});
