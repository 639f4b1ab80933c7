/**
 * Reports of the laboratory: `etcray experiment report … -o FILE.json` writes them.
 */

/** @typedef {{ title: string, headings: string[], rows: string[][], words: number }} Table The first columns hold words. */
/** @typedef {{ point: string, measure: string, less_is_better: boolean, values: number[] }} Measure */
/**
 * @typedef {object} Run
 * @property {number} id
 * @property {string} experiment
 * @property {string} started_at
 * @property {string} question
 * @property {string} conditions
 * @property {string} caption
 * @property {string[]} failures
 * @property {{ title: string, note: string, svg: string }[]} plots
 * @property {Table[]} tables
 * @property {Record<string, string>} environment
 * @property {Measure[]} measures
 * @property {string} file Its name on the reader's machine.
 */

const FORMAT = "etcray experiment report";
const VERSION = 1;
const HOW = "`etcray experiment report RESULTS.duckdb -o report.json` writes a report that this page can open.";

/** Read in the page; nothing is sent anywhere. @param {File} file @returns {Promise<Run[]>} */
export async function readReport(file) {
  if (file.name.endsWith(".duckdb")) {
    throw new Error(`${file.name} is a results database, not a report. ${HOW.replace("RESULTS.duckdb", file.name)}`);
  }
  let report;
  try {
    report = JSON.parse(await file.text());
  } catch {
    throw new Error(`${file.name} is not a report. ${HOW}`);
  }
  if (report?.format !== FORMAT || !Array.isArray(report.runs)) {
    throw new Error(`${file.name} is not an experiment report. ${HOW}`);
  }
  if (report.version !== VERSION) {
    throw new Error(`${file.name} was written by another version of etcray: write it again with the version that serves this page.`);
  }
  return report.runs.map((/** @type {Run} */ run) => ({ ...run, file: file.name }));
}

/** A smaller difference is never called one: the conditions of two runs are not the same to such a degree. */
const LEAST_CHANGE = 0.03;

/** @typedef {{ point: string, measure: string, before: number, after: number, ratio: number, low: number, high: number,
 *   verdict: "better" | "worse" | "same" | "one sample" }} Difference */

/** What both measured at the same points; by the rules of `etcray experiment compare`. @param {Run} first
 * @param {Run} second @returns {Difference[]} */
export function compare(first, second) {
  const key = (/** @type {Measure} */ { point, measure }) => `${point}\n${measure}`;
  const others = new Map(second.measures.map((one) => [key(one), one]));
  const rank = { worse: 0, better: 1, same: 2, "one sample": 3 };
  return first.measures
    .flatMap((one) => {
      const other = others.get(key(one));
      const isFit = other && Math.min(...one.values, ...other.values) > 0;
      return isFit ? [differenceOf(one, one.values, other.values)] : [];
    })
    .toSorted((one, other) => rank[one.verdict] - rank[other.verdict] || Math.abs(other.ratio - 1) - Math.abs(one.ratio - 1));
}

/** @param {Measure} about @param {number[]} old @param {number[]} now @returns {Difference} */
function differenceOf({ point, measure, less_is_better }, old, now) {
  const [before, after] = [median(old), median(now)];
  const ratio = after / before;
  const low = Math.min(...now) / Math.max(...old);
  const high = Math.max(...now) / Math.min(...old);
  const widest = Math.max(...[old, now].map((values) => Math.max(...values) - Math.min(...values)));
  const isNoise = (low <= 1 && high >= 1) || Math.abs(after - before) <= widest || Math.abs(ratio - 1) < LEAST_CHANGE;
  const change = ratio < 1 === less_is_better ? "better" : "worse";
  const verdict = old.length < 2 || now.length < 2 ? "one sample" : isNoise ? "same" : change;
  return { point, measure, before, after, ratio, low, high, verdict };
}

/** @param {number[]} values */
function median(values) {
  const sorted = values.toSorted((one, other) => one - other);
  const middle = sorted.length >> 1;
  return sorted.length % 2 ? sorted[middle] : (sorted[middle - 1] + sorted[middle]) / 2;
}
