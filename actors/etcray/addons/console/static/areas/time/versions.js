/**
 * The versions of a key: their list, a comparison of two, and restoring one.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { breakable, button, showError } from "../../shared/components.js";
import { showDifference } from "../../shared/comparison.js";
import { addressOf, aside, caution, element, fill, go, notice, quiet, tableHead } from "../../shared/dom.js";
import { count, several, time } from "../../shared/format.js";
import { mayWrite } from "../../shared/permissions.js";
import { hasPassed, readPair } from "../../shared/store.js";
import { showPastValue } from "../../shared/value.js";
import { textsOf, viewsOf } from "../../shared/views.js";
import { restoreValue } from "../keys/editing.js";
import { listOf } from "./addresses.js";
import { showFields, showLate } from "./changes.js";
import { changeAt, lastRevisionOf, valueAt, versionsOf } from "./past.js";

/** @import { Version } from "./past.js" */
/** @typedef {{ earlier: number, later: number, showsSecrets: boolean }} Choice The compared revisions, and whether Secrets are unmasked. */

/** A link alone does not unmask a Secret, because its reader did not ask for that. */
let wereSecretsAskedFor = false;

const VERSIONS_MAX = 100;
const FIELDS_MAX = 3;

/**
 * @param {HTMLElement} place
 * @param {Base64} key
 * @param {URLSearchParams} address `old` and `new`: which versions are side by side. `secrets`: do not mask a Secret.
 * @param {number} until The moment that is shown.
 * @param {AbortSignal} signal
 */
export async function showVersions(place, key, address, until, signal) {
  const content = element("div", { class: "content" });
  const now = element("a", { href: addressOf("keys", { key: toParameter(key) }) }, "See it as it is now");
  const back = () => location.assign(addressOf("time", Object.fromEntries(listOf(address))));
  const frame = () => fill(place, element("div", {}, element("button", { class: "link", onclick: back }, "← back to the changes")), element("h2", { class: "mono" }, breakable(nameOf(key))), element("p", {}, now), content);
  try {
    const newest = await lastRevisionOf(key, until, signal);
    content.dataset.shows = `${newest} ${address}`;
    if (place.querySelector(".content")?.getAttribute("data-shows") === content.dataset.shows) {
      return; // another key was written
    }
    const withStatus = /status|all/.test(address.get("show") ?? "");
    const showsSecrets = wereSecretsAskedFor && address.has("secrets");
    const read = (/** @type {number} */ last, limit = VERSIONS_MAX) => versionsOf(key, last, limit, withStatus, showsSecrets, signal);
    // Choosing a version renders the list again. It keeps the older versions that were loaded, and its position.
    const shown = [...place.querySelectorAll(".version-list")].find((one) => one.getAttribute("data-key") === key);
    const loaded = shown?.querySelectorAll("tbody tr").length ?? 0;
    const [found, isWritable] = await Promise.all([read(until, Math.max(VERSIONS_MAX, loaded)), mayWrite(key, signal)]);
    const gaps = found.gaps.map((note) => caution(note));
    if (!newest) {
      const text = gaps.length ? "The history has no version of this key" : "This key did not exist";
      fill(content, notice(`${text} up to the time selected above.`), gaps);
      frame();
      return;
    }
    const later = Number(address.get("new")) || (found.versions[0]?.revision ?? newest);
    const earlier = Number(address.get("old")) || ((await lastRevisionOf(key, later - 1, signal)) ?? later - 1);
    const change = found.versions.find(({ revision }) => revision === later)?.change ?? (await changeAt(key, later, showsSecrets, signal));
    const choice = { earlier, later, showsSecrets };
    const comparison = element("div", { class: "comparison" }, "…");
    const heads = ["Compare", "Revision", "When", "What", element("th", { scope: "col", class: "begin" }, "Changed"), ""];
    const list = element("table", { class: "versions" }, tableHead(heads), element("tbody"));
    let oldest = until;
    const older = button("Older ones", async () => {
      older.disabled = true;
      add(await read(oldest - 1).finally(() => (older.disabled = false)));
    });
    const add = (/** @type {typeof found} */ { versions, hidden }) => {
      list.tBodies[0].append(...versions.map((version) => row(key, version, choice, isWritable, signal)));
      oldest = versions.at(-1)?.revision ?? 1;
      older.hidden = !hidden.earlier;
    };
    add(found);
    const kind = (change ?? found.versions[0]?.change)?.full_kind;
    const hasSecrets = showsSecrets || found.hasSecrets || kind === "Secret";
    const options = (kind || hasSecrets) && showOptions(hasSecrets, withStatus, found.hidden.status, showsSecrets);
    const scroller = element("div", { class: "version-list", "data-key": key }, list, older);
    const scrollTop = shown?.scrollTop;
    fill(content, gaps, change && showChange(change, showsSecrets), options, scroller, comparison);
    frame();
    if (scrollTop) {
      scroller.scrollTop = scrollTop;
    } else {
      list.querySelector("input[name=new]:checked")?.scrollIntoView({ block: "nearest" });
    }
    await compare(comparison, key, choice, signal).catch((error) => signal.aborted || fill(comparison, showError(error)));
  } catch (error) {
    if (!signal.aborted) {
      delete content.dataset.shows;
      fill(content, showError(error));
      frame();
    }
  }
}

/** The chosen change with all its fields, which the list cuts short. @param {Entry} change @param {boolean} showsSecrets */
function showChange(change, showsSecrets) {
  const { action, manager, note } = change;
  return element(
    "section",
    { class: "chosen-change", tabindex: "0", "aria-label": "The chosen change" },
    element("p", {}, element("span", { class: `change ${action}` }, action), manager && ` by ${manager}`, ` in revision ${count(change.mod_revision)}, `, time(change.committed_at), showLate(change.time_source)),
    showFields(change, showsSecrets),
    note && aside(note),
  );
}

/** @param {boolean} hasSecrets @param {boolean} withStatus @param {number | undefined} hidden @param {boolean} showsSecrets */
function showOptions(hasSecrets, withStatus, hidden, showsSecrets) {
  const status = element("input", { type: "checkbox", name: "status", checked: withStatus, onchange: () => go({ show: withStatus ? null : "status" }) });
  const toggleSecrets = () => {
    wereSecretsAskedFor = true;
    go({ secrets: showsSecrets ? null : Date.now() }); // differs from the value in a received link
  };
  const secrets = element("input", { type: "checkbox", name: "secrets", checked: showsSecrets, onchange: toggleSecrets });
  return element(
    "div",
    { class: "buttons categories" },
    quiet("Also show"),
    element("label", {}, status, " Status ", hidden !== undefined && quiet(`(${count(hidden)} hidden)`)),
    hasSecrets && element("label", {}, secrets, " The Secret's values"),
  );
}

/**
 * @param {Base64} key
 * @param {Version} version
 * @param {Choice} choice
 * @param {boolean} isWritable
 * @param {AbortSignal} signal
 */
function row(key, { revision, version, hasValue, change }, { earlier, later, showsSecrets }, isWritable, signal) {
  const choice = (/** @type {string} */ side, /** @type {boolean} */ checked) =>
    element("input", {
      type: "radio",
      name: side,
      checked,
      "aria-label": `revision ${revision} as the ${side} one`,
      onchange: () => go({ [side]: revision }),
    });
  const { action, fields, note, manager } = change;
  const what = action === "changed" ? `version ${count(version)}` : action === "expired" ? "lease expired" : action;
  const more = fields.length > FIELDS_MAX && several(fields.length - FIELDS_MAX, "more field");
  const isMasked = change.full_kind === "Secret" && !showsSecrets;
  const title = isMasked ? "Restoring shows the values, so first choose to show them" : "Write this version again";
  const restore = button("Restore", () => restoreVersion(key, revision, showsSecrets, signal), { title, disabled: isMasked });
  return element(
    "tr",
    {},
    element("td", {}, choice("old", revision === earlier), choice("new", revision === later)),
    element("td", { class: "number" }, count(revision)),
    element("td", {}, time(change.committed_at), showLate(change.time_source)),
    element("td", {}, what, manager && ` by ${manager}`),
    element("td", { class: "begin" }, showFields(change, showsSecrets).slice(0, FIELDS_MAX), aside(more || note)),
    element("td", {}, hasValue && isWritable && restore),
  );
}

/**
 * @param {HTMLElement} place
 * @param {Base64} key
 * @param {Choice} choice
 * @param {AbortSignal} signal
 */
async function compare(place, key, { earlier, later, showsSecrets }, signal) {
  const [before, after] = await Promise.all([earlier, later].map((revision) => valueAt(key, revision, signal)));
  const sides = await Promise.all([before, after].map(async (found) => (found ? viewsOf(found.value ?? "", found.revision, signal, key) : [])));
  const values = [before, after].map((found, side) => showPastValue(found, sides[side], showsSecrets));
  if (before?.value === null || after?.value === null) {
    const erased = before?.value === null ? earlier : later;
    fill(place, values, notice(`No comparison: the value at revision ${count(erased)} was erased, redacted or dropped.`));
    return;
  }
  const [oldText, newText] = textsOf(sides, showsSecrets);
  const titles = [earlier, later].map((revision, side) =>
    [before, after][side] === null ? `revision ${count(revision)}: no such key` : `revision ${count(revision)}`,
  );
  const isHidden = before && after && before.value !== after.value && oldText === newText;
  const masked = isHidden && notice("The values differ in what is masked or left out here.");
  fill(place, values, masked, await showDifference(oldText, newText, [titles[0], titles[1]], signal));
}

/** @param {Base64} key @param {number} revision @param {boolean} showsSecrets @param {AbortSignal} signal */
async function restoreVersion(key, revision, showsSecrets, signal) {
  const past = await valueAt(key, revision, signal);
  if (!past || past.value === null) {
    throw new Error(`The value at revision ${count(revision)} is no longer in the history.`);
  }
  if (await hasPassed(past.lease)) {
    throw new Error(`Not restored: the TTL of revision ${count(revision)} has ended. To use its value, copy it and write it anew.`);
  }
  const { pair } = await readPair(key, signal);
  const known = pair ?? { key, value: "", mod_revision: 0, create_revision: 0, version: 0, lease: "0" };
  const title = `Write ${nameOf(key)} again as it was in revision ${count(revision)}`;
  const written = await restoreValue(known, { value: past.value, lease: past.lease }, title, showsSecrets);
  if (written && !signal.aborted) {
    go({ at: null, before: null, old: null, new: written }); // the page may have shown a moment before this write
  }
}
