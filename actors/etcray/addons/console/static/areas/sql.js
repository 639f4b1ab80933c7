/**
 * The SQL area: queries over all revisions, with results as a grid, a plot or a file.
 */
import { isAbort, post, sql, sqlPath } from "../shared/calls.js";
import { button, mayDiscard, showError, textOf } from "../shared/components.js";
import { buttons, caution, element, fill, go, plainList, quiet, remark } from "../shared/dom.js";
import { count, duration } from "../shared/format.js";
import { watch } from "../shared/watches.js";
import { makeEditor } from "./sql/editor.js";
import { makeGrid } from "./sql/grid.js";
import { canPlot, makePlot } from "./sql/plot.js";
import { isCopy } from "../shared/source.js";
import { PREFIX, RANGE, readSaved, remove, save } from "./sql/saved.js";
import { tables } from "./sql/schema.js";

/** @import { Saved } from "./sql/saved.js" */

/** The row limit of a result, which bounds the page's memory. */
const ROWS_MAX = 200_000;
/** A download is not parsed by the page, so it may have more rows. */
const FILE_ROWS_MAX = 1_000_000;
/** The query itself may be why a proxy or the history gives up, so it is not sent again for longer than this. */
const REPEAT_MS_MAX = 20_000;
const FORBIDDEN = 403;
/** The editor's state in `sessionStorage`, so that it survives a reload and a visit to another area. */
const DRAFT = "etcray.draft";
const EXAMPLES = {
  "What changed most recently?": `SELECT committed_at, key_text, op, value_text
FROM history ORDER BY mod_revision DESC LIMIT 100`,
  "How many writes were there per minute?": `SELECT date_trunc('minute', committed_at) AS minute, count(*) AS writes
FROM history GROUP BY ALL ORDER BY ALL`,
  "Which prefixes are large, and which are rewritten?": "SELECT * FROM prefixes(1) ORDER BY writes DESC",
  "What were the old and new values of each change?": `SELECT committed_at, key_text,
    left(previous_value_text, 1000) AS previous_value_text, left(value_text, 1000) AS value_text
FROM history_with_previous ORDER BY mod_revision DESC LIMIT 100`,
};
/** @type {[string, string, string][]} Label, the gateway's name for the format, file extension. */
const FILES = [
  ["CSV", "text/csv", "csv"],
  ["JSON", "application/x-ndjson", "jsonl"],
  ["Parquet", "application/vnd.apache.parquet", "parquet"],
];

/** @type {Area["open"]} */
export function open(place, signal) {
  let asking = new AbortController();
  /** @type {{ text?: string, asked?: string, opened?: Saved }} */
  const draft = JSON.parse(sessionStorage.getItem(DRAFT) ?? "{}");
  let { asked = "", opened } = draft;
  const editor = makeEditor(run, signal);
  editor.text.value = draft.text ?? "";
  const keepDraft = () => sessionStorage.setItem(DRAFT, JSON.stringify({ text: editor.text.value, asked, opened }));
  signal.addEventListener("abort", keepDraft);
  addEventListener("pagehide", keepDraft, { signal });
  /** A query that was run is in the browser's history, so only other text can be lost. */
  const hasEdit = () => editor.text.value.trim() !== "" && ![asked, opened?.query].includes(editor.text.value);
  const start = element("button", { class: "primary", title: "Ctrl+Enter", onclick: run }, "Run");
  const stop = element("button", { hidden: true, onclick: () => asking.abort() }, "Cancel");
  const keep = button("Save", async () => (opened = await save(editor.text.value, opened)));
  isCopy().then((is) => is && keep.remove());
  const secrets = element("input", { type: "checkbox", name: "secrets" });
  const state = element("p", { class: "quiet", role: "status" }, "Ctrl+Enter runs it, Tab completes a word, Ctrl+Space lists completions");
  const outcome = element("div", { class: "outcome" });
  const work = element(
    "section",
    { class: "work", "aria-label": "Query and result" },
    editor.box,
    buttons(start, stop, keep, element("label", {}, secrets, " Show Secrets"), state),
    outcome,
  );
  place.append(showSources(editor, signal), showSavedQueries(load, signal), work);
  fill(outcome, showExamples(load));
  signal.addEventListener("abort", () => asking.abort());

  /** @param {string} query @param {Saved} [saved] */
  async function load(query, saved) {
    if (hasEdit() && !(await mayDiscard())) {
      return;
    }
    // The list may not show the user's last save yet.
    opened = saved && opened?.name === saved.name && opened.revision > saved.revision ? opened : saved;
    editor.text.value = opened?.query ?? query;
    run();
  }

  async function run() {
    const query = editor.text.value;
    if (!query.trim()) {
      editor.text.focus();
      return;
    }
    asking.abort();
    const own = (asking = new AbortController());
    asked = query;
    go({ query });
    const began = performance.now();
    const tick = () => (state.textContent = `Running for ${Math.floor((performance.now() - began) / 1000)} s`);
    const clock = setInterval(tick, 1000);
    state.textContent = "Running";
    stop.hidden = false;
    outcome.setAttribute("aria-busy", "true");
    try {
      const showsSecrets = secrets.checked;
      const answer = await sql(query, [], { signal: own.signal, showsSecrets, rows_max: ROWS_MAX, repeatMs: REPEAT_MS_MAX });
      state.textContent = summary(answer);
      fill(outcome, showAnswer(query, answer, showsSecrets));
    } catch (error) {
      if (asking === own) {
        state.textContent = isAbort(error) ? "Cancelled" : "";
        fill(outcome, !isAbort(error) && element("pre", { class: "notice bad", role: "alert" }, textOf(error)));
      }
    } finally {
      clearInterval(clock);
      if (asking === own) {
        stop.hidden = true;
        outcome.removeAttribute("aria-busy");
      }
    }
  }

  return async (address) => {
    const query = address.get("query");
    if (query !== null && query !== asked) {
      if (hasEdit() && query !== editor.text.value && !(await mayDiscard())) {
        go({ query: asked || null }, { replace: true });
        return;
      }
      // A link may be untrusted, so its query is shown but runs only when the user starts it.
      [opened, asked] = [undefined, query];
      editor.text.value = query;
      fill(outcome);
      state.textContent = "Press Run to run this query.";
    }
  };
}

/** The same summary that the command line prints. @param {any} answer */
function summary({ row_count, revision, stale, elapsed_ms, local_times, time_zone }) {
  const zones = Object.values(local_times);
  const rows = `${count(row_count)} row${row_count === 1 ? "" : "s"}, revision ${revision}${stale ? " (stale)" : ""}`;
  return `${rows}, ${duration(elapsed_ms / 1000)}${zones.length ? `; in ${time_zone}: ${zones.join(", ")}` : ""}`;
}

/** @param {string} query @param {SqlAnswer} answer @param {boolean} showsSecrets */
function showAnswer(query, answer, showsSecrets) {
  const place = element("div", { class: "answer" });
  const forms = { Grid: () => makeGrid(answer), ...(canPlot(answer) && { Plot: () => makePlot(answer) }) };
  const choices = Object.entries(forms).map(([name, make]) => {
    const choose = () => {
      fill(place, make());
      for (const one of choices) {
        one.setAttribute("aria-pressed", String(one.textContent === name));
      }
    };
    return element("button", { onclick: choose }, name);
  });
  const files = FILES.map(([name, type, ending]) => button(name, () => download(query, type, ending, showsSecrets)));
  choices[0].click();
  return [
    answer.warning && caution(`Warning: ${answer.warning}`),
    element(
      "div",
      { class: "buttons tools" },
      element("div", { class: "choices", role: "group", "aria-label": "Show as" }, choices),
      buttons(quiet("Download as"), files),
    ),
    place,
  ];
}

/**
 * Runs the query again, so the file has current data.
 * @param {string} query @param {string} type @param {string} ending @param {boolean} showsSecrets
 */
async function download(query, type, ending, showsSecrets) {
  const time_zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const response = await post(sqlPath(showsSecrets), JSON.stringify({ query, time_zone, rows_max: FILE_ROWS_MAX }), { headers: { accept: type } });
  const address = URL.createObjectURL(await response.blob());
  element("a", { href: address, download: `etcray-revision-${response.headers.get("etcray-revision")}.${ending}` }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}

/** @param {(query: string) => void} load */
function showExamples(load) {
  const examples = Object.entries(EXAMPLES).map(([question, query]) =>
    element("li", {}, element("button", { class: "link", onclick: () => load(query) }, question)),
  );
  return element("div", { class: "examples" }, element("h2", {}, "Example queries"), plainList(examples));
}

/** @param {ReturnType<typeof makeEditor>} editor @param {AbortSignal} signal */
function showSources(editor, signal) {
  const list = element("div");
  const part = element("details", { class: "sources", open: innerWidth > 900 }, element("summary", {}, "Tables"), list);
  const insert = (/** @type {string} */ text) => element("button", { class: "link mono", onclick: () => editor.insert(text) }, text);
  tables().then(
    (found) =>
      fill(
        list,
        found.map(({ call, description, columns }) =>
          element(
            "details",
            { class: "table" },
            element("summary", { title: description }, element("span", { class: "mono" }, call)),
            remark(description),
            plainList(columns.map(({ name, type }) => element("li", {}, insert(name), quiet(shortType(type))))),
          ),
        ),
      ),
    (error) => signal.aborted || fill(list, showError(error)),
  );
  return part;
}

/** @param {string} type */
const shortType = (type) => type.replace("TIMESTAMP WITH TIME ZONE", "TIMESTAMPTZ");

/** @param {(query: string, saved: Saved) => void} load @param {AbortSignal} signal */
function showSavedQueries(load, signal) {
  const list = plainList();
  const hidden = quiet("Saved queries require read permission on ", element("code", {}, PREFIX));
  const refresh = async () => {
    const { saved, revision } = await readSaved(signal);
    fill(
      list,
      saved.map((one) =>
        element(
          "li",
          {},
          element("button", { class: "link", title: one.query, onclick: () => load(one.query, one) }, one.name),
          button("×", () => remove(one), { class: "remove", "aria-label": `Remove ${one.name}` }),
        ),
      ),
      !saved.length && element("li", { class: "quiet" }, "None yet. Saved queries are shared with all users of this cluster."),
    );
    return revision;
  };
  refresh().then(
    (revision) => watch(RANGE, revision + 1, () => refresh(), signal, () => refresh()),
    (error) => signal.aborted || fill(list, element("li", {}, error.status === FORBIDDEN ? hidden : showError(error))),
  );
  const whole = element("details", { class: "saved", open: innerWidth > 900 }, element("summary", {}, "Saved queries"), list);
  isCopy().then((is) => (whole.hidden = is)); // they are keys, which a copy cannot write
  return whole;
}
