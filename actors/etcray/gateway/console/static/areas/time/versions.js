/**
 * The versions of a key: their list, a comparison of two, and restoring one.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { breakable, button, showError } from "../../shared/components.js";
import { showDifference } from "../../shared/comparison.js";
import { addressOf, element, fill, go } from "../../shared/dom.js";
import { count, several, time } from "../../shared/format.js";
import { mayWrite } from "../../shared/permissions.js";
import { readPair } from "../../shared/store.js";
import { viewsOf } from "../../shared/views.js";
import { saveValue } from "../keys/editing.js";
import { showField, showLate } from "./changes.js";
import { revisionsOf, valueAt, versionsOf } from "./past.js";

/** @import { Base64 } from "../../shared/bytes.js" */
/** @import { Version } from "./past.js" */

const VERSIONS_MAX = 100;
const FIELDS_MAX = 3;

/**
 * @param {HTMLElement} place
 * @param {Base64} key
 * @param {URLSearchParams} address `old` and `new`: which versions are side by side.
 * @param {number} until The moment that is shown.
 * @param {AbortSignal} signal
 */
export async function showVersions(place, key, address, until, signal) {
  const content = element("div", { class: "content" });
  const now = element("a", { href: addressOf("keys", { key: toParameter(key) }) }, "See it as it is now");
  const frame = () => fill(place, element("div", {}, element("button", { type: "button", class: "link", onclick: () => go({ key: null, old: null, new: null }) }, "← back to the changes")), element("h2", { class: "mono" }, breakable(nameOf(key))), element("p", {}, now), content);
  try {
    const [newest] = await revisionsOf(key, until, 1, signal);
    content.dataset.shows = `${newest?.revision} ${address}`;
    if (place.querySelector(".content")?.getAttribute("data-shows") === content.dataset.shows) {
      return; // another key was written
    }
    if (!newest) {
      fill(content, element("p", { class: "notice" }, "This key did not exist up to the time selected above."));
      frame();
      return;
    }
    const [versions, isWritable] = await Promise.all([versionsOf(key, until, VERSIONS_MAX, signal), mayWrite(key, signal)]);
    const later = Number(address.get("new")) || newest.revision;
    const earlier = Number(address.get("old")) || (versions.find(({ revision }) => revision < later)?.revision ?? later - 1);
    const comparison = element("div", { class: "comparison" }, "…");
    const list = element("table", { class: "versions" }, head(), element("tbody", {}));
    let oldest = until;
    const older = button("Older ones", async () => add(await versionsOf(key, oldest - 1, VERSIONS_MAX, signal)));
    const add = (/** @type {Version[]} */ more) => {
      list.tBodies[0].append(...more.map((version) => row(key, version, earlier, later, isWritable, signal)));
      oldest = more.at(-1)?.revision ?? 1;
      older.hidden = more.length < VERSIONS_MAX;
    };
    add(versions);
    fill(content, element("div", { class: "version-list" }, list, older), comparison);
    frame();
    list.querySelector("input[name=new]:checked")?.scrollIntoView({ block: "nearest" });
    await compare(comparison, key, earlier, later, signal).catch((error) => signal.aborted || fill(comparison, showError(error)));
  } catch (error) {
    if (!signal.aborted) {
      delete content.dataset.shows;
      fill(content, showError(error));
      frame();
    }
  }
}

function head() {
  const names = ["Compare", "Revision", "When", "What", "Changed", ""];
  const heads = names.map((name) => element("th", { scope: "col", class: name === "Changed" && "begin" }, name));
  return element("thead", {}, element("tr", {}, heads));
}

/**
 * @param {Base64} key
 * @param {Version} version
 * @param {number} earlier
 * @param {number} later
 * @param {boolean} isWritable
 * @param {AbortSignal} signal
 */
function row(key, { revision, version, hasValue, change }, earlier, later, isWritable, signal) {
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
  const restore = button("Restore", () => restoreVersion(key, revision, signal), { title: "Write this version again" });
  return element(
    "tr",
    {},
    element("td", {}, choice("old", revision === earlier), choice("new", revision === later)),
    element("td", { class: "number" }, count(revision)),
    element("td", {}, time(change.committed_at), showLate(change.time_source)),
    element("td", {}, what, manager && ` by ${manager}`),
    element("td", { class: "begin" }, fields.slice(0, FIELDS_MAX).map(showField), element("div", { class: "quiet" }, more || note)),
    element("td", {}, hasValue && isWritable && restore),
  );
}

/**
 * @param {HTMLElement} place
 * @param {Base64} key
 * @param {number} earlier
 * @param {number} later
 * @param {AbortSignal} signal
 */
async function compare(place, key, earlier, later, signal) {
  const [before, after] = await Promise.all([earlier, later].map((revision) => valueAt(key, revision, signal)));
  if (before?.value === null || after?.value === null) {
    const erased = before?.value === null ? earlier : later;
    fill(place, element("p", { class: "notice" }, `No comparison: the value at revision ${count(erased)} was erased, redacted or dropped.`));
    return;
  }
  const [oldText, newText] = await Promise.all([before, after].map((found) => textOf(found, signal)));
  const titles = [earlier, later].map((revision, side) =>
    [before, after][side] === null ? `revision ${count(revision)}: no such key` : `revision ${count(revision)}`,
  );
  fill(place, await showDifference(oldText, newText, [titles[0], titles[1]], signal));
}

/** A value in its most readable format, with structures spread over lines. @param {{ value: Base64 | null, revision: number } | null} found @param {AbortSignal} signal */
async function textOf(found, signal) {
  return found === null ? "" : (await viewsOf(found.value ?? "", found.revision, signal))[0].read();
}

/** @param {Base64} key @param {number} revision @param {AbortSignal} signal */
async function restoreVersion(key, revision, signal) {
  const value = (await valueAt(key, revision, signal))?.value ?? null;
  if (value === null) {
    throw new Error(`The value at revision ${count(revision)} is no longer in the history.`);
  }
  const { pair } = await readPair(key, signal);
  const known = pair ?? { key, value: "", mod_revision: 0, create_revision: 0, version: 0, lease: "0" };
  await saveValue(known, value, `Write ${nameOf(key)} again as it was in revision ${count(revision)}`);
}
