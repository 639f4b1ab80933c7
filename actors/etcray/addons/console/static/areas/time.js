/**
 * The Time area: the key tree at a past revision, the versions of a key, and the changes in a range of time.
 */
import { fromParameter, toParameter } from "../shared/bytes.js";
import { isAbort } from "../shared/calls.js";
import { showError } from "../shared/components.js";
import { addressOf, element, fill, go } from "../shared/dom.js";
import { levelsNow } from "../shared/store.js";
import { Tree } from "../shared/tree.js";
import { follow } from "../shared/watches.js";
import { listOf } from "./time/addresses.js";
import { Changes } from "./time/changes.js";
import { fixed, Moment, Writes } from "./time/moment.js";
import { BARS, knownAt, levelsAt, pointOf, readExtent } from "./time/past.js";
import { showVersions } from "./time/versions.js";

/** By default, changes are shown for this long before the selected moment. */
const SHOWN_MS = 3_600_000;

/**
 * The URL's `since` and `at` are each a revision or a time. Without `at`, the area shows the present and follows it.
 * `zoom` has the two times between which the histogram is drawn. With `tree`, a narrow window shows the keys.
 * `before` ends the list of changes inside the revision `at`, which may have more changes than the list holds.
 * @param {HTMLElement} place @param {AbortSignal} signal @returns {Moved}
 */
export function open(place, signal) {
  /** @type {Extent} */
  let extent = { first: 1, last: 1, seen: 1, oldest: 0, newest: 0, begins: 0, ends: 0, bars: [] };
  let address = new URLSearchParams();
  let shown = "";
  let zoomed = "";
  let leaving = new AbortController();
  let revision = 1;
  let scope = "";
  let range = { since: "0", at: "1" };

  const at = () => revision;
  const choose = (/** @type {string | number | null} */ value) => go({ at: value, before: null, new: null });
  const from = new Moment("since", "From", (value) => go({ since: value, old: null }), { label: "First", border: 0, value: 0 });
  const to = new Moment("at", "To", choose, { label: "Now", border: BARS, value: null });
  const changes = new Changes(() => new URL(addressOf("time", { ...Object.fromEntries(address), ...range, ...(zoomed && { zoom: zoomed.split(",").map(fixed).join() }) }), location.href).href, signal);
  const doubt = element("p", { class: "notice warn", hidden: true });
  const writes = new Writes(choose);
  const [now, past] = [levelsNow(signal), levelsAt(at, () => scope, signal)];
  const tree = new Tree(
    // Ask the members for the present: they can count keys without scanning them.
    (prefix, start, limit) => (at() === extent.last ? now : past)(prefix, start, limit),
    (child) => {
      const name = toParameter(child.name);
      const chosen = child.is_prefix ? { prefix: name, key: null, list: null } : { key: name, prefix: null, list: String(listOf(address)) };
      go({ ...chosen, tree: child.is_prefix ? address.get("tree") : null, old: null, new: null, secrets: null });
    },
    "Keys at that moment",
  );
  const detail = element("section", { class: "detail", "aria-label": "Changes" });
  const back = element("button", { class: "back link", onclick: () => go({ tree: null }) }, "← back to the changes");
  const list = element("section", { class: "list" }, back, doubt, tree.head, tree.element);
  const panes = element("div", { class: "panes has-choice" }, list, detail);
  const failure = element("div", { hidden: true });
  place.append(element("section", { class: "moments", "aria-label": "Range of time" }, writes.element, from.element, to.element), failure, panes);

  /** @param {AbortSignal} until */
  async function read(until) {
    const zoom = address.get("zoom") ?? "";
    const [begins = null, ends = null] = zoom.split(",").map((one) => Date.parse(fixed(one) ?? "") || null);
    [extent, zoomed] = [await readExtent([begins, ends], until), zoom];
  }

  /** Render what the URL selects, if that has changed. */
  async function show() {
    const [asked, until] = [address, AbortSignal.any([signal, leaving.signal])];
    const [key, prefix] = [asked.get("key"), asked.get("prefix")];
    if (zoomed !== (asked.get("zoom") ?? "")) {
      await read(until);
    }
    const end = fixed(asked.get("at"));
    const last = await pointOf(end ?? String(extent.last), extent, until);
    const since = fixed(asked.get("since")) ?? (last.ms - SHOWN_MS > extent.oldest ? new Date(last.ms - SHOWN_MS).toISOString() : "0");
    const first = await pointOf(since, extent, until);
    [failure.hidden, panes.hidden] = [true, false];
    [revision, range] = [last.revision, { since, at: end ?? String(last.revision) }];
    from.show(extent, first);
    to.show(extent, last);
    writes.show(extent, [key === null ? first.ms : extent.begins, end === null ? extent.ends : last.ms]);
    panes.classList.toggle("has-choice", !asked.has("tree"));
    from.element.hidden = key !== null; // its versions are compared in their list
    const wanted = `${revision} ${asked}`;
    if (wanted === shown) {
      return;
    }
    shown = wanted;
    if (key === null && !changes.element.isConnected) {
      changes.attach(detail);
    }
    await Promise.all([
      key === null
        ? changes.show(asked, fromParameter(prefix ?? ""), since, range.at, until)
        : showVersions(detail, fromParameter(key), asked, revision, until),
      showTree(key ?? prefix, end, until),
    ]);
  }

  /** The changes of a time are known also where its state is not. @param {string | null} name @param {string | null} moment @param {AbortSignal} until */
  async function showTree(name, moment, until) {
    const { text, scope: known } = moment === null ? { text: "", scope: "" } : await knownAt(moment, fromParameter(name ?? ""), extent, until);
    const isKnown = known !== null;
    scope = known ?? "";
    doubt.textContent = text;
    doubt.hidden = !text;
    tree.head.hidden = tree.element.hidden = !isKnown;
    if (isKnown) {
      await (isStarted ? tree.refresh() : tree.start());
      isStarted = true;
      await tree.reveal(name === null ? null : fromParameter(name));
    }
  }

  /** The error stands in for the panes until a range can be shown again. @param {unknown} error */
  function failed(error) {
    if (!signal.aborted && !isAbort(error)) {
      shown = "";
      fill(failure, showError(error));
      [failure.hidden, panes.hidden] = [false, true];
      if (isRead) {
        writes.show(extent, [0, 0]);
        from.show(extent, { revision: 1, ms: extent.oldest });
        to.show(extent, { revision: extent.last, ms: extent.newest });
      }
    }
  }

  let [isRead, isStarted, isFollowing] = [false, false, false];
  const refresh = async () => {
    await read(signal);
    isRead = true;
    await show().catch(failed);
    return extent.seen;
  };
  const start = async () => {
    isFollowing = true;
    await now("", "", 1)
      .then(({ ranges = [] }) => follow(refresh, () => ranges, signal))
      .catch(failed);
    isFollowing = isRead = false;
  };

  return (parameters) => {
    address = parameters;
    shown = "";
    leaving.abort();
    leaving = new AbortController();
    if (!isFollowing) {
      start();
    } else if (isRead) {
      show().catch(failed);
    }
  };
}
