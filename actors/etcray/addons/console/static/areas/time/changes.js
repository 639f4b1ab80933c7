/**
 * The changes in a range of time, oldest first: the rows of `change_log`, and a form for its filters.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { breakable, button, copy, showError } from "../../shared/components.js";
import { aside, caution, element, fill, go, quiet, tableHead } from "../../shared/dom.js";
import { count, several, time } from "../../shared/format.js";
import { AFTER, BEFORE, isPublic, MASK } from "../../shared/masking.js";
import { addressOfChange } from "./addresses.js";
import { fold } from "./folding.js";
import { changeLog, positionOf, searchChanges } from "./past.js";

/** @import { Group } from "./folding.js" */
/** @import { Field } from "./past.js" */

const CHANGES_MAX = 500;
/** The suggestions are read again if they are older than this. */
const NAMES_AGE_MS_MAX = 60_000;
/** With their placeholders. */
const FILTERS = { namespace: "all", kind: "all, or !Pod", manager: "all" };
const CATEGORIES = { events: "Events", leases: "Leases", endpoints: "Endpoints", status: "Status", initial: "Initial keys", etcray: "/etcray/" };

export class Changes {
  #title = element("h2");
  #summary = element("div", { class: "summary" });
  #list = element("div", { class: "entries", tabindex: "0", role: "region", "aria-label": "Changes in time order" });
  #inputs = Object.entries(FILTERS).map(([name, placeholder]) => {
    const title = "Names, separated by commas. A name after ! is excluded.";
    const input = element("input", { type: "search", name, placeholder, title, spellcheck: "false", autocomplete: "off", list: `names-${name}` });
    input.addEventListener("focus", () => this.#suggest(input));
    input.addEventListener("input", () => this.#suggest(input));
    input.addEventListener("change", () => go({ [name]: input.value.trim() || null }));
    return input;
  });
  #boxes = Object.entries(CATEGORIES).map(([name, text]) => {
    const box = element("input", { type: "checkbox", name });
    box.addEventListener("change", () => go({ show: this.#checked().join() || null }));
    const hidden = quiet();
    return { box, hidden, label: element("label", {}, box, ` ${text} `, hidden) };
  });
  /** @type {string | null} */
  #address = null;
  #rows = "";
  #scrollTop = 0;
  /** The revisions whose folded changes are open. @type {Set<number>} */
  #opened = new Set();
  /** @type {{ ms: number, entries: Promise<Entry[]> } | null} */
  #names = null;
  #signal;

  /** @param {() => string} link The address of what is shown, which later changes do not alter. @param {AbortSignal} signal */
  constructor(link, signal) {
    this.#signal = signal;
    this.#list.addEventListener("scroll", () => {
      if (this.#list.isConnected) {
        this.#scrollTop = this.#list.scrollTop;
      }
    });
    const share = button("Copy link", () => copy(link()));
    this.element = element(
      "div",
      { class: "change-log" },
      element("button", { class: "back link", onclick: () => go({ tree: 1 }) }, "Choose a key or prefix"),
      this.#inputs.map(({ name }) => element("datalist", { id: `names-${name}` })),
      element("div", { class: "buttons filters" }, this.#title, this.#inputs.map((input) => element("label", {}, `${input.name} `, input)), share),
      element("div", { class: "buttons categories" }, quiet("Also show"), this.#boxes.map((one) => one.label)),
      this.#summary,
      this.#list,
    );
  }

  /** Puts the list on the page, scrolled as it was when it left. @param {HTMLElement} place */
  attach(place) {
    fill(place, this.element);
    this.#list.scrollTop = this.#scrollTop;
  }

  /** Offers the history's names for the last item of a filter. If they cannot be read, there are none. @param {HTMLInputElement} input */
  async #suggest(input) {
    if (!this.#names || Date.now() - this.#names.ms > NAMES_AGE_MS_MAX) {
      this.#names = { ms: Date.now(), entries: changeLog({ names: true }, this.#signal).then(({ entries }) => entries, () => []) };
    }
    const names = (await this.#names.entries).filter(({ category }) => category === input.name);
    const typed = input.value.replace(/[^,!\s]*$/, "");
    input.list?.replaceChildren(...names.map(({ name }) => element("option", { value: typed + name })));
  }

  /** @returns {string[]} */
  #checked() {
    return this.#boxes.filter(({ box }) => box.checked).map(({ box }) => box.name);
  }

  /**
   * @param {URLSearchParams} address
   * @param {Base64} prefix
   * @param {string | null} since A revision or a time.
   * @param {string} until
   * @param {AbortSignal} signal
   */
  async show(address, prefix, since, until, signal) {
    const isNew = address.toString() !== this.#address;
    if (isNew) {
      this.#showForm(address, prefix);
      this.#address = address.toString();
    }
    const [namespaces, kinds, managers, show] = [...Object.keys(FILTERS), "show"].map((name) => address.get(name));
    try {
      const filters = { since, until, prefix: { base64: prefix }, namespaces, kinds, managers, show, newest: CHANGES_MAX };
      const tell = (/** @type {number} */ revision, /** @type {number} */ found) =>
        isNew && fill(this.#summary, element("p", { role: "status" }, `Searched back to revision ${count(revision)}: ${several(found, "change")} so far…`));
      const before = address.get("before")?.startsWith(`${address.get("at")}:`) ? address.get("before") : null;
      const { entries, hidden, warnings } = await searchChanges(filters, tell, signal, before ?? undefined);
      this.#showCounts(entries.filter(({ entry }) => entry === "change"), hidden, warnings, since, before !== null);
      this.#showEntries(entries, isNew && !address.has("since"), isNew);
    } catch (error) {
      if (!signal.aborted) {
        this.#rows = "";
        fill(this.#summary, showError(error));
        fill(this.#list);
      }
    }
    this.#list.ariaBusy = String(signal.aborted);
  }

  /** @param {URLSearchParams} address @param {Base64} prefix */
  #showForm(address, prefix) {
    const all = element("button", { class: "link", onclick: () => go({ prefix: null }) }, "all keys");
    fill(this.#title, prefix ? [element("span", { class: "mono" }, breakable(nameOf(prefix))), " ", all] : "All keys");
    const before = new URLSearchParams(this.#address ?? "");
    for (const input of this.#inputs) {
      // A new range is shown only after a query, and by then the user may be typing a filter.
      if (input !== document.activeElement || address.get(input.name) !== before.get(input.name)) {
        input.value = address.get(input.name) ?? "";
      }
    }
    const shown = (address.get("show") ?? "").split(",");
    for (const { box } of this.#boxes) {
      box.checked = shown.includes(box.name) || shown.includes("all");
    }
    this.#list.ariaBusy = "true";
  }

  /** @param {Entry[]} changes @param {Entry[]} counts @param {string[]} warnings @param {string | null} since @param {boolean} endsInRevision */
  #showCounts(changes, counts, warnings, since, endsInRevision) {
    for (const { box, hidden, label } of this.#boxes) {
      const found = counts.find(({ category }) => category === box.name);
      hidden.textContent = found ? `(${count(found.changes)} hidden)` : "";
      label.title = found?.note ?? "";
    }
    const others = counts.filter(({ category }) => !(category in CATEGORIES)).flatMap((one) => [
      ` Not shown: ${several(one.changes, "change")}${one.note?.replace(/^\S+/, "")}. `,
      one.category === "earlier" &&
        button("Earlier changes", () => {
          const isSplit = one.mod_revision === changes[0]?.mod_revision;
          go({ since, at: one.mod_revision, before: isSplit ? positionOf(changes[0]) : null });
        }),
    ]);
    const rest = endsInRevision && [" The last revision has further changes. ", button("Show them", () => go({ before: null }))];
    fill(
      this.#summary,
      element("p", {}, changes.length ? `${several(changes.length, "change")}, oldest first.` : "No changes.", others, rest),
      warnings.map((warning) => caution(warning)),
    );
  }

  /** A change, and a button that opens those that are folded under it. @param {Group} group */
  #showGroup({ row, folded }) {
    const address = new URLSearchParams(this.#address ?? "");
    if (!folded.length) {
      return [showEntry(row, address)];
    }
    const bodies = folded.map((one) => showEntry(one, address));
    const labels = folded.map(({ full_kind, action }) => `${full_kind} ${{ created: "creation", changed: "change" }[action] ?? "deletion"}`);
    const counts = [...new Set(labels)].map((label) => several(labels.filter((one) => one === label).length, label));
    const toggle = element("button", { class: "link fold" }, `followed by ${counts.join(", ")}`);
    const render = () => {
      const isOpen = this.#opened.has(row.mod_revision);
      toggle.ariaExpanded = String(isOpen);
      bodies.forEach((body) => Object.assign(body, { hidden: !isOpen, className: "folded" }));
    };
    toggle.addEventListener("click", () => {
      if (!this.#opened.delete(row.mod_revision)) {
        this.#opened.add(row.mod_revision);
      }
      render();
    });
    render();
    return [showEntry(row, address, toggle), ...bodies];
  }

  /** Unchanged rows are left alone, so that a selection lasts. @param {Entry[]} entries @param {boolean} toEnd @param {boolean} isNew */
  #showEntries(entries, toEnd, isNew) {
    const list = this.#list;
    const wasAtEnd = list.scrollTop > 0 && list.scrollTop + list.clientHeight >= list.scrollHeight - 2;
    const rows = JSON.stringify([this.#address, entries]);
    if (rows !== this.#rows) {
      this.#rows = rows;
      const heads = ["Time", "Change", "Object or key", "By"];
      fill(list, entries.length > 0 && element("table", { class: "changes" }, tableHead(heads), fold(entries).flatMap((group) => this.#showGroup(group))));
    }
    if (isNew || wasAtEnd) {
      list.scrollTop = toEnd || !isNew ? list.scrollHeight : 0;
    }
  }
}

/** @param {Entry} row @param {URLSearchParams} address @param {HTMLElement} [toggle] */
function showEntry(row, address, toggle) {
  if (row.entry !== "change") {
    const note = caution(element("b", {}, `${row.entry}: `), row.note);
    return element("tbody", { class: "mark" }, element("tr", {}, element("td", { colspan: 4 }, note)));
  }
  const filter = (/** @type {string} */ name, /** @type {string} */ value) =>
    element("button", { class: "filter", title: `Only this ${name}`, onclick: () => go({ [name]: value }) }, value);
  const href = addressOfChange(address, toParameter(row.key), row.mod_revision);
  const link = element("a", { href, class: "mono", title: nameOf(row.key) }, breakable(row.full_kind ? row.name : nameOf(row.key)));
  const what = row.full_kind ? [filter("kind", row.full_kind), " ", row.namespace && [filter("namespace", row.namespace), "/"]].flat() : [];
  const details = [...showFields(row, false), row.note && aside(row.note), toggle].filter(Boolean);
  return element(
    "tbody",
    {},
    element(
      "tr",
      {},
      element("td", {}, time(row.committed_at), showLate(row.time_source)),
      element("td", {}, element("span", { class: `change ${row.action}` }, row.action)),
      element("td", { class: "what" }, what, link, quiet(` revision ${row.mod_revision}`)),
      element("td", {}, row.manager ? filter("manager", row.manager) : row.full_kind && quiet("unknown")),
    ),
    details.length > 0 && element("tr", { class: "fields" }, element("td", { colspan: 2 }), element("td", { colspan: 2 }, details)),
  );
}

/** @param {string} source The column `time_source`. */
export function showLate(source) {
  const title = "The time of its arrival at this copy. It may have been committed much earlier.";
  return source === "late" && [" ", element("span", { class: "late", title }, "late")];
}

/** @param {Entry} row @param {boolean} showsSecrets */
export function showFields(row, showsSecrets) {
  const isMasked = row.full_kind === "Secret" && !showsSecrets; // a history of 0.3 masks nothing
  return row.fields.map((field) => showField(isMasked && !isPublic(field.path) ? maskedField(field) : field));
}

/** @param {Field} field @returns {Field} */
function maskedField({ path, change }) {
  const [old, now] = { added: [null, MASK], removed: [MASK, null] }[change] ?? [BEFORE, AFTER];
  return { path, change, old, new: now, lines: null };
}

/** `spec.replicas: 2 → 0`, or the path and the lines that differ. @param {Field} field */
function showField({ path, change, old, new: now, lines }) {
  const name = (path || change === "reordered") && [breakable(path), change === "reordered" && " (order)", ": "];
  if (lines) {
    const marked = lines.map((line) => element(line[0] === "+" ? "ins" : line[0] === "-" ? "del" : "span", { class: "line" }, line));
    return element("div", { class: "field mono" }, name, marked);
  }
  const [before, after] = [old === null ? "(none)" : element("del", {}, old), now === null ? "(none)" : element("ins", {}, now)];
  const sides = name || change === "changed" ? [before, " → ", after] : old === null ? after : before;
  return element("div", { class: "field mono" }, name, sides);
}
