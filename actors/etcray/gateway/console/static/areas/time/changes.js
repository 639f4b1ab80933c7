/**
 * The changes under a prefix between two revisions.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { backLink, showError } from "../../shared/components.js";
import { addressOf, element, fill } from "../../shared/dom.js";
import { bytes, count, several } from "../../shared/format.js";
import { changesOf } from "./past.js";

/** @import { Base64 } from "../../shared/bytes.js" */
/** @import { Changed } from "./past.js" */

const CHANGES_MAX = 500;

/**
 * @param {HTMLElement} place
 * @param {Base64} prefix
 * @param {number} from
 * @param {number} to
 * @param {AbortSignal} signal
 */
export async function showChanges(place, prefix, from, to, signal) {
  const content = element("div", { class: "content" }, "…");
  const title = prefix ? element("h2", { class: "mono" }, nameOf(prefix)) : element("h2", {}, "All keys");
  fill(place, backLink(), title, content);
  try {
    const { changes, counts } = await changesOf(prefix, from, to, CHANGES_MAX, signal);
    const span = `between revision ${count(from)} and ${count(to)}`;
    if (!changes.length) {
      fill(content, element("p", {}, `Nothing is different ${span}.`));
      return;
    }
    const summary = Object.entries(counts).map(([change, total]) => `${count(total)} ${change}`);
    const rows = changes.map((changed) => {
      const { key, change } = changed;
      const link = addressOf("time", { key: toParameter(key), old: from, new: to, at: to, since: from });
      return element(
        "tr",
        {},
        element("td", {}, element("span", { class: `change ${change}` }, change)),
        element("td", { class: "mono" }, element("a", { href: link }, nameOf(key))),
        element("td", { class: "shown" }, change !== "added" && showSide(changed, "before")),
        element("td", { class: "shown" }, change !== "removed" && showSide(changed, "after")),
      );
    });
    const names = ["Change", "Key", "Before", "After"];
    const heads = names.map((name) => element("th", { scope: "col" }, name));
    fill(
      content,
      element("p", {}, `${summary.join(", ")} ${span}:`),
      element("table", { class: "changes" }, element("thead", {}, element("tr", {}, heads)), element("tbody", {}, rows)),
      changes.length === CHANGES_MAX && element("p", { class: "quiet" }, `Only the first ${CHANGES_MAX} are shown. Choose a folder to see others.`),
    );
  } catch (error) {
    if (!signal.aborted) {
      fill(content, showError(error));
    }
  }
}

/**
 * The start of a value; for a long JSON value the changed paths, because both sides would start alike.
 * @param {Changed} changed
 * @param {"before" | "after"} side
 */
function showSide(changed, side) {
  const quiet = (/** @type {string} */ text) => element("span", { class: "quiet" }, text);
  const line = (/** @type {string} */ text) => element("code", { title: text }, text);
  const { size, begin } = changed[side];
  if (size === null) {
    return quiet("(erased)");
  }
  if (changed.paths.length) {
    const lines = changed.paths.map(([path, before, after]) =>
      line(`${path.replace(/^\$\.?/, "")}: ${(side === "before" ? before : after) ?? "(absent)"}`),
    );
    return [...lines, changed.morePaths > 0 && quiet(several(changed.morePaths, "more path"))];
  }
  return begin ? line(begin) : quiet(size ? `binary, ${bytes(size)}` : "(empty)");
}
