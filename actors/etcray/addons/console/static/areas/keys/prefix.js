/**
 * A prefix: the number of keys under it, and its largest children.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { backLink, breakable, showError } from "../../shared/components.js";
import { addressOf, element, fill, remark, tableHead } from "../../shared/dom.js";
import { bytes, count, several } from "../../shared/format.js";
import { levelsNow } from "../../shared/store.js";
import { sizeOf } from "../../shared/tree.js";
import { follow } from "../../shared/watches.js";

/** @import { Range } from "../../shared/watches.js" */

const CHILDREN_MAX = 200;

/** @param {HTMLElement} place @param {Base64} prefix @param {AbortSignal} signal */
export async function showPrefix(place, prefix, signal) {
  const content = element("div", { class: "content" }, "…");
  const past = element("a", { href: addressOf("time", { prefix: toParameter(prefix) }) }, "What has changed here?");
  fill(place, backLink(), element("h2", { class: "mono" }, breakable(nameOf(prefix))), content, element("p", {}, past));
  const load = levelsNow(signal);
  /** @type {Range[]} */
  let ranges = [];
  try {
    await follow(
      async () => {
        const { keys, children, next, revision, ranges: found = [] } = await load(prefix, "", CHILDREN_MAX);
        ranges = found;
        const largest = children.toSorted((a, b) => b.size - a.size);
        const total = children.reduce((sum, child) => sum + child.size, 0);
        const heads = ["Name", "Keys", "Size"].map((name, at) => element("th", { scope: "col", class: at && "number" }, name));
        const rows = largest.map((child) => {
          const where = { [child.is_prefix ? "prefix" : "key"]: toParameter(child.name) };
          return element(
            "tr",
            {},
            element("td", { class: "mono" }, element("a", { href: addressOf("keys", where) }, breakable(nameOf(child.name)))),
            element("td", { class: "number" }, count(child.keys)),
            element("td", { class: "number" }, sizeOf(child)),
          );
        });
        fill(
          content,
          element("p", {}, `${several(keys, "key")}${next ? "" : `, ${bytes(total)}`}, the largest first:`),
          element("table", {}, tableHead(heads), element("tbody", {}, rows)),
          next && remark(`These are the first ${CHILDREN_MAX}. The tree lists all of them.`),
        );
        return revision;
      },
      () => ranges,
      signal,
    );
  } catch (error) {
    if (!signal.aborted) {
      fill(content, showError(error));
    }
  }
}
