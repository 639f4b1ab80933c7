/**
 * Reads experiment reports, which `etcray experiment report … -o FILE.json` writes.
 */

/** @typedef {{ title: string, headings: string[], rows: string[][], words: number }} Table `words`: the number of leading text columns. */
/** @typedef {{ value: number, margin: number | null }} Mean `margin`: half the width of the 95 % interval; null for a single repetition. */
/** @typedef {{ point: string, measure: string, title: string, better: string, mean: Mean, log_mean: Mean | null }} Measure */
/** @typedef {{ least_change: number, widest?: number, verdicts: Record<string, string>, title: string, headings: string[] }} Rules */
/**
 * @typedef {object} Run
 * @property {number} id
 * @property {string} experiment
 * @property {string} started_at
 * @property {string} question
 * @property {string} conditions
 * @property {string} caption
 * @property {string[]} failures
 * @property {{ title: string, text: string }[]} warnings
 * @property {string[]} headlines
 * @property {{ title: string, details?: string[], note: string, svg: string, is_wide?: boolean }[]} plots
 * @property {Table[]} tables
 * @property {Record<string, string>} environment
 * @property {Measure[]} measures
 * @property {Rules | undefined} rules For comparisons; reports of older versions have none.
 * @property {string} file The name of the local file.
 * @property {number} written When that file was last changed.
 */

const FORMAT = "etcray experiment report";
const VERSION = 1;
const NOT_IN_OLDER_REPORTS = { warnings: [], headlines: [] };
const HOW = "`etcray experiment report RESULTS.duckdb -o report.json` writes a report that this page can open.";

/** The file is read in the browser; nothing is uploaded. @param {File} file @returns {Promise<Run[]>} */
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
  return report.runs.map((/** @type {Run} */ run) => ({ ...NOT_IN_OLDER_REPORTS, ...run, rules: report.comparison, file: file.name, written: file.lastModified }));
}

/**
 * Compares two runs at their common points, like `etcray experiment compare`. Means, margins, thresholds and words
 * come from the reports; only the subtraction is done here, because the runs may come from different files.
 * @param {Run} first @param {Run} second @param {Rules} rules @returns {{ headline: string, table: Table }}
 */
export function compare(first, second, rules) {
  const key = (/** @type {Measure} */ { point, measure }) => `${point}\n${measure}`;
  const others = new Map(second.measures.map((one) => [key(one), one]));
  const found = first.measures.flatMap((one) => {
    const other = others.get(key(one));
    return other && first.experiment === second.experiment ? [rowOf(one, other, rules)] : [];
  });
  const groups = Object.entries(rules.verdicts)
    .map(([verdict, words]) => ({ words, rows: found.filter((row) => row.at(-1) === verdict) }))
    .filter(({ rows }) => rows.length);
  const parts = new Intl.ListFormat("en-GB").format(groups.map(({ words, rows }) => `${rows.length} ${words}`));
  return {
    headline: `The comparison of ${found.length.toLocaleString("en")} figure${found.length === 1 ? "" : "s"} finds ${parts}.`,
    table: { title: rules.title, headings: rules.headings, rows: groups.flatMap(({ rows }) => rows), words: 2 },
  };
}

/** A ratio if both have only positive values, otherwise a difference. @param {Measure} old @param {Measure} now @param {Rules} rules */
function rowOf(old, now, rules) {
  const [first, second, scale] = old.log_mean && now.log_mean ? [old.log_mean, now.log_mean, Math.exp] : [old.mean, now.mean, Number];
  const [before, after, change] = [scale(first.value), scale(second.value), second.value - first.value];
  const cells = [old.point, now.title, number(before), number(after), (scale === Number ? "difference " : "") + number(scale(change))];
  if (first.margin === null || second.margin === null) {
    return [...cells, "none", "one repetition"];
  }
  const margin = Math.hypot(first.margin, second.margin);
  const isClear = Math.abs(change) > margin && Math.abs(after - before) >= rules.least_change * Math.abs(before);
  const direction = change > 0 ? "higher" : "lower";
  const verdict = now.better ? (direction === now.better ? "better" : "worse") : direction;
  const isTooWide = scale !== Number && 2 * margin > Math.log(rules.widest ?? Infinity);
  const interval = isTooWide ? "too wide" : `${number(scale(change - margin))} to ${number(scale(change + margin))}`;
  return [...cells, interval, isClear ? verdict : "no clear difference"];
}

/** About three significant digits. @param {number} value */
function number(value) {
  const size = Math.abs(value);
  if (size < 0.1 || size >= 1e12) {
    return size ? value.toPrecision(2) : "0";
  }
  const digits = size >= 99.95 ? 0 : size >= 9.995 ? 1 : 2;
  return value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
}
