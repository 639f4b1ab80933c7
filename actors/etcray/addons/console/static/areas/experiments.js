/**
 * The Experiments area: shows report files that the user opens, one run or two side by side.
 */
import { showError, tell, textOf } from "../shared/components.js";
import { caution, element, fill, notice, remark, tableHead } from "../shared/dom.js";
import { compare, readReport } from "./experiments/reports.js";

/** @import { Run, Table } from "./experiments/reports.js" */

/** Loaded runs are kept while the page is open, in the order in which they were measured. @type {Run[]} */
const runs = [];

/** @type {Area["open"]} */
export function open(place, signal) {
  const choose = element("input", { type: "file", accept: ".json", multiple: true, onchange: () => add(choose.files) });
  const first = element("select", { onchange: show });
  const second = element("select", { onchange: show });
  const choices = element("div", { class: "buttons", hidden: true }, element("label", {}, "Before ", first), element("label", {}, "After ", second));
  const about = remark(
    "Reports are read in the browser and are not uploaded. This command writes one: ",
    element("code", {}, "etcray experiment report etcray-results.duckdb -o report.json"),
  );
  const content = element("div", { class: "runs" });
  place.append(element("label", { class: "open" }, "Open experiment reports, or drop them here ", choose), about, choices, content);
  place.addEventListener("dragover", (event) => event.preventDefault(), { signal });
  place.addEventListener(
    "drop",
    (event) => {
      event.preventDefault();
      add(event.dataTransfer?.files);
    },
    { signal },
  );

  /** @param {FileList | null | undefined} files */
  async function add(files) {
    const chosen = [...(files ?? [])];
    // Otherwise the browser would not report the same path when it is chosen again.
    choose.value = "";
    /** @type {Run[]} */
    const added = [];
    for (const file of chosen) {
      try {
        added.push(...keep(await readReport(file)));
      } catch (error) {
        tell(textOf(error), "bad");
        if (!runs.length) {
          fill(content, showError(error));
        }
      }
    }
    offer(runs.findLastIndex((run) => added.includes(run)));
  }

  /** Show this run with its neighbour of the same experiment, the earlier one as "before". @param {number} wanted */
  function offer(wanted) {
    if (wanted < 0) {
      return;
    }
    const others = [...runs.keys()].filter((at) => at !== wanted && runs[at].experiment === runs[wanted].experiment);
    const other = others.findLast((at) => at < wanted) ?? others[0] ?? wanted;
    const options = (/** @type {number} */ chosen) =>
      runs.map((run, at) => element("option", { value: at, selected: at === chosen }, nameOf(run)));
    fill(first, options(Math.min(wanted, other)));
    fill(second, element("option", { value: "" }, "nothing"), options(other === wanted ? NaN : Math.max(wanted, other)));
    choices.hidden = false;
    about.hidden = true;
    show();
  }

  function show() {
    const shown = [first, second].filter(({ value }) => value !== "").map(({ value }) => runs[Number(value)]);
    fill(content, shown.length === 2 ? showComparison(shown[0], shown[1]) : null, showRuns(shown));
  }

  offer(runs.length - 1);
  return () => {};
}

/** Add the runs of one file. A run replaces only itself, and a file whose name is taken gets a number. @param {Run[]} read */
function keep(read) {
  const identity = (/** @type {Run} */ run) => JSON.stringify([run.experiment, run.id, run.started_at, run.measures]);
  const fresh = new Set(read.map(identity));
  const others = runs.filter((run) => !fresh.has(identity(run)));
  const named = read.map((run) => {
    let file = run.file;
    for (let number = 2; others.some((other) => other.file === file); number++) {
      file = `${run.file} (${number})`;
    }
    return { ...run, file };
  });
  runs.splice(0, runs.length, ...others, ...named);
  runs.sort((one, other) => one.started_at.localeCompare(other.started_at) || one.written - other.written);
  return named;
}

/** @param {Run} run */
function nameOf({ experiment, id, started_at, file }) {
  return `${experiment}, run ${id} of ${started_at.slice(0, 16).replace("T", " ")} UTC, ${file}`;
}

/** Renders the runs section by section, so that matching sections share a row. @param {Run[]} shown */
function showRuns(shown) {
  const line = (/** @type {(run: Run) => Child | Child[]} */ part) => shown.map((run) => element("div", {}, part(run)));
  const plots = Math.max(...shown.map((run) => run.plots.length));
  return element(
    "div",
    { class: shown.length === 2 ? "beside" : "alone" },
    line((run) => [
      element("h2", {}, run.question),
      ...run.warnings.map(showWarning),
      ...run.failures.map((failure) => element("p", { class: "notice bad" }, failure)),
      remark(run.conditions, `, ${run.file}`),
      run.caption && remark(run.caption),
    ]),
    Array.from({ length: plots }, (_, place) => line((run) => showPlot(run.plots[place]))).flat(),
    line((run) => [...run.headlines.map((headline) => element("h3", {}, headline)), ...run.tables.map(showTable), showEnvironment(run)]),
  );
}

/** @param {Run["warnings"][0]} warning */
function showWarning({ title, text }) {
  return caution(element("strong", {}, title), ` ${text}`);
}

/** Shown as an image, so that the SVG cannot run scripts or load resources. @param {Run["plots"][0] | undefined} plot */
function showPlot(plot) {
  if (!plot) {
    return null;
  }
  const address = URL.createObjectURL(new Blob([plot.svg], { type: "image/svg+xml" }));
  const image = element("img", { src: address, alt: plot.title, onload: () => URL.revokeObjectURL(address) });
  const details = (plot.details ?? []).map((detail) => element("p", {}, detail));
  return element("figure", { class: plot.is_wide && "whole" }, image, element("h3", {}, plot.title), details, remark(plot.note));
}

/** @param {Table} table */
function showTable({ title, headings, rows, words }) {
  const cell = (/** @type {"th" | "td"} */ tag, /** @type {string} */ text, /** @type {number} */ at) =>
    element(tag, { class: at >= words && "number" }, text);
  return element(
    "details",
    { open: true },
    element("summary", {}, title),
    element(
      "div",
      { class: "scrolling" },
      element(
        "table",
        {},
        tableHead(headings.map((text, at) => cell("th", text, at))),
        element("tbody", {}, rows.map((row) => element("tr", {}, row.map((text, at) => cell("td", text, at))))),
      ),
    ),
  );
}

/** @param {Run} run */
function showEnvironment({ environment }) {
  const rows = Object.entries(environment).map(([name, value]) => element("tr", {}, element("th", {}, name), element("td", {}, value)));
  return element("details", {}, element("summary", {}, "Environment"), element("table", {}, element("tbody", {}, rows)));
}

/** @param {Run} first @param {Run} second */
function showComparison(first, second) {
  if (!first.rules || !second.rules) {
    const older = first.rules ? second : first;
    return notice(`${older.file} has no confidence intervals. To compare its runs, write it again with this version of etcray.`);
  }
  const { headline, table } = compare(first, second, second.rules);
  if (!table.rows.length) {
    return notice("These two runs have no measured point in common.");
  }
  const changed = Object.keys({ ...first.environment, ...second.environment }).filter(
    (name) => name !== "load average" && first.environment[name] !== second.environment[name],
  );
  return element(
    "section",
    { class: "comparison-of-runs" },
    [first, second].map(
      ({ warnings }, side) =>
        warnings.length > 0 && showWarning({ title: side ? "After:" : "Before:", text: warnings.map(({ title }) => title).join(" ") }),
    ),
    element("h2", {}, headline),
    element("p", { class: "sides quiet" }, `A ratio is after ÷ before. Before: ${nameOf(first)}. After: ${nameOf(second)}.`),
    changed.map((name) => caution(`Other ${name}: ${first.environment[name]} → ${second.environment[name]}`)),
    showTable(table),
  );
}
