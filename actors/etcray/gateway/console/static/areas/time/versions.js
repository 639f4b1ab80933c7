/**
 * The versions of a key: their list, a comparison of two, and restoring one.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { backLink, button, showError } from "../../shared/components.js";
import { showDifference } from "../../shared/diff.js";
import { addressOf, element, fill, go } from "../../shared/dom.js";
import { bytes, count, time } from "../../shared/format.js";
import { mayWrite } from "../../shared/permissions.js";
import { readPair } from "../../shared/store.js";
import { prepareViews, viewsOf } from "../../shared/views.js";
import { saveValue } from "../keys/editing.js";
import { valueAt, versionsOf } from "./past.js";

/** @import { Base64 } from "../../shared/bytes.js" */
/** @import { Version } from "./past.js" */

const VERSIONS_MAX = 100;

/**
 * @param {HTMLElement} place
 * @param {Base64} key
 * @param {URLSearchParams} address `old` and `new`: which versions are side by side.
 * @param {number} until The moment that is shown.
 * @param {AbortSignal} signal
 */
export async function showVersions(place, key, address, until, signal) {
  const content = element("div", { class: "content" }, "…");
  const now = element("a", { href: addressOf("keys", { key: toParameter(key) }) }, "See it as it is now");
  fill(place, backLink(), element("h2", { class: "mono" }, nameOf(key)), element("p", {}, now), content);
  try {
    const versions = await versionsOf(key, until + 1, VERSIONS_MAX, signal);
    if (!versions.length) {
      fill(content, element("p", { class: "notice" }, "This key did not exist up to the time selected above."));
      return;
    }
    const isWritable = await mayWrite(key, signal);
    const later = Number(address.get("new")) || versions[0].revision;
    const earlier = Number(address.get("old")) || (versions.find(({ revision }) => revision < later)?.revision ?? later - 1);
    const comparison = element("div", { class: "comparison" }, "…");
    const list = element("table", { class: "versions" }, head(), element("tbody", {}));
    const add = (/** @type {Version[]} */ more) =>
      list.tBodies[0].append(...more.map((version) => row(key, version, earlier, later, isWritable, signal)));
    add(versions);
    const older = button("Older ones", async () => {
      const more = await versionsOf(key, Number(list.dataset.oldest), VERSIONS_MAX, signal);
      add(more);
      list.dataset.oldest = String(more.at(-1)?.revision ?? 1);
      older.hidden = more.length < VERSIONS_MAX;
    });
    list.dataset.oldest = String(versions.at(-1)?.revision);
    older.hidden = versions.length < VERSIONS_MAX;
    fill(content, comparison, list, older);
    await compare(comparison, key, earlier, later, signal);
  } catch (error) {
    if (!signal.aborted) {
      fill(content, showError(error));
    }
  }
}

function head() {
  const names = ["Compare", "Revision", "When", "What", "Value", ""];
  const heads = names.map((name) => element("th", { scope: "col", class: name === "Value" && "begin" }, name));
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
function row(key, version, earlier, later, isWritable, signal) {
  const { revision } = version;
  const choice = (/** @type {string} */ side, /** @type {boolean} */ checked) =>
    element("input", {
      type: "radio",
      name: side,
      checked,
      "aria-label": `revision ${revision} as the ${side} one`,
      onchange: () => go({ [side]: revision }),
    });
  const end = version.isExpiry ? "lease expired" : "deleted";
  const what = version.op === "delete" ? end : version.version === 1 ? "created" : `version ${count(version.version)}`;
  const size = version.size === null ? "(erased)" : bytes(version.size);
  const restore = button("Restore", () => restoreVersion(key, revision, signal), { title: "Write this version again" });
  return element(
    "tr",
    {},
    element("td", {}, choice("old", revision === earlier), choice("new", revision === later)),
    element("td", { class: "number" }, count(revision)),
    element("td", {}, time(version.time), version.author === null && " (observed)"),
    element("td", {}, what, version.author && ` by ${version.author}`),
    element(
      "td",
      { class: "begin" },
      version.op === "put" && [element("span", { class: "quiet" }, size), " ", element("code", {}, version.begin)],
    ),
    element("td", {}, version.op === "put" && version.size !== null && isWritable && restore),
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
    fill(place, element("p", { class: "notice" }, `No comparison: the value at revision ${count(erased)} was erased.`));
    return;
  }
  await prepareViews(before?.value, after?.value);
  const titles = [earlier, later].map((revision, side) =>
    [before, after][side] === null ? `revision ${count(revision)}: no such key` : `revision ${count(revision)}`,
  );
  fill(place, showDifference(textOf(before), textOf(after), [titles[0], titles[1]]));
}

/** A value in its most readable format, with structures spread over lines. @param {{ value: Base64 | null, revision: number } | null} found */
function textOf(found) {
  return found === null ? "" : viewsOf(found.value ?? "", found.revision)[0].read();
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
