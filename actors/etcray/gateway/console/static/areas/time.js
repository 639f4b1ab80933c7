/**
 * The Time area: the key tree at a past revision, the versions of a key, and the changes between two revisions.
 */
import { fromParameter, toParameter } from "../shared/bytes.js";
import { showError } from "../shared/components.js";
import { element, fill, go } from "../shared/dom.js";
import { levelsNow } from "../shared/store.js";
import { Tree } from "../shared/tree.js";
import { follow } from "../shared/watches.js";
import { showChanges } from "./time/changes.js";
import { Moment, showWrites } from "./time/moment.js";
import { levelsAt, readExtent } from "./time/past.js";
import { showVersions } from "./time/versions.js";

/** @import { Moved } from "../main.js" */
/** @import { Extent } from "./time/past.js" */

/** By default, changes are shown for this many revisions before the selected one. */
const REVISIONS_COMPARED = 10_000;

/** @param {HTMLElement} place @param {AbortSignal} signal @returns {Moved} */
export function open(place, signal) {
  /** @type {Extent} */
  let extent = { first: 1, last: 1, begins: 0, ends: 0, bars: [] };
  let address = new URLSearchParams();
  let shown = "";
  let leaving = new AbortController();

  // With no revision selected, show the latest and follow new ones.
  const at = () => Math.min(Number(address.get("at")) || extent.last, extent.last);
  const since = () => Math.min(Number(address.get("since")) || Math.max(extent.first, at() - REVISIONS_COMPARED), at());

  const moment = new Moment("Moment", (revision) => go({ at: revision, new: null }), "Now", () => go({ at: null, new: null }), signal);
  const before = new Moment(
    "Compared with",
    (revision) => go({ since: revision, old: null }),
    "First",
    () => go({ since: extent.first, old: null }),
    signal,
  );
  const writes = element("div", { class: "moment writes" });
  const [now, past] = [levelsNow(signal), levelsAt(at, signal)];
  const tree = new Tree(
    // Ask the members for the present: they can count keys without scanning them.
    (prefix, start, limit) => (at() === extent.last ? now : past)(prefix, start, limit),
    (child) => {
      const name = toParameter(child.name);
      go({ ...(child.is_prefix ? { prefix: name, key: null } : { key: name, prefix: null }), old: null, new: null });
    },
    "Keys at that moment",
  );
  const detail = element("section", { class: "detail", "aria-label": "Changes" });
  const list = element("section", { class: "list" }, tree.head, tree.element);
  const panes = element("div", { class: "panes" }, list, detail);
  place.append(element("section", { class: "moments", "aria-label": "Moments" }, writes, moment.element, before.element), panes);

  /** Render what the URL selects, if that has changed. */
  async function show() {
    moment.show(extent, at());
    before.show(extent, since());
    showWrites(writes, extent, [since(), at()], (revision) => go({ at: revision, new: null }));
    const [key, prefix] = [address.get("key"), address.get("prefix")];
    panes.classList.toggle("has-choice", key !== null || prefix !== null);
    before.element.hidden = key !== null; // its versions are compared in their list
    const wanted = JSON.stringify([at(), since(), key, prefix, address.get("old"), address.get("new")]);
    if (wanted === shown) {
      return;
    }
    shown = wanted;
    leaving.abort();
    leaving = new AbortController();
    const until = AbortSignal.any([signal, leaving.signal]);
    if (key !== null) {
      showVersions(detail, fromParameter(key), address, at(), until);
    } else {
      showChanges(detail, fromParameter(prefix ?? ""), since(), at(), until);
    }
    await tree.refresh();
    const name = key ?? prefix;
    await tree.reveal(name === null ? null : fromParameter(name));
  }

  const refresh = async () => {
    extent = await readExtent(signal);
    await show();
    return extent.last;
  };
  /** @param {unknown} error */
  const failed = (error) => signal.aborted || fill(panes, showError(error));
  let isRead = false;
  refresh()
    .then(() => tree.start())
    .then(async () => {
      isRead = true;
      const { ranges = [] } = await now("", "", 1);
      await follow(refresh, () => ranges, signal);
    })
    .catch(failed);

  return (parameters) => {
    address = parameters;
    if (isRead) {
      show().catch(failed);
    }
  };
}
