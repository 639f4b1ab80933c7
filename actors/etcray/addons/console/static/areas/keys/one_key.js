/**
 * One key: its value in several formats, its metadata, and its actions.
 */
import { nameOf, toBytes, toParameter, toText } from "../../shared/bytes.js";
import { sql } from "../../shared/calls.js";
import { backLink, breakable, button, copy, showError } from "../../shared/components.js";
import { addressOf, element, fill } from "../../shared/dom.js";
import { bytes, count, several, time } from "../../shared/format.js";
import { mayWrite } from "../../shared/permissions.js";
import { deadlineOf, readPair } from "../../shared/store.js";
import { viewsOf } from "../../shared/views.js";
import { follow } from "../../shared/watches.js";
import { showLate } from "../time/changes.js";
import { deleteKey, editValue } from "./editing.js";
import { remainingOf } from "./leases.js";

/** @import { Base64 } from "../../shared/bytes.js" */
/** @import { Pair } from "../../shared/store.js" */
/** @import { View } from "../../shared/views.js" */

/** Browsers need seconds to break a megabyte into lines. */
const CHARACTERS_MAX = 100_000;

/** The format that the user chose last. It also applies to the next key that supports it. */
let preferred = "";

/** Follow a key until the signal is aborted. @param {HTMLElement} place @param {Base64} key @param {AbortSignal} signal */
export async function showKey(place, key, signal) {
  const content = element("div", { class: "content" });
  fill(place, backLink(), element("h2", { class: "mono" }, breakable(nameOf(key))), content);
  /** @type {boolean | undefined} */
  let isWritable;
  try {
    await follow(
      async () => {
        const { pair, revision } = await readPair(key, signal);
        isWritable ??= await mayWrite(key, signal); // after the first read, which may have asked for a login
        const views = pair ? await viewsOf(pair.value, pair.mod_revision, signal) : [];
        fill(content, pair ? showPair(pair, views, isWritable, signal) : showNothing(key));
        return revision;
      },
      () => [{ key }],
      signal,
    );
  } catch (error) {
    if (!signal.aborted) {
      fill(content, showError(error));
    }
  }
}

/** @param {Base64} key */
function showNothing(key) {
  const versions = element("a", { href: addressOf("time", { key: toParameter(key) }) }, "its versions");
  return element("p", { class: "notice" }, "There is no such key now. If there was one, see ", versions, ".");
}

/** @param {Pair} pair @param {View[]} views @param {boolean} isWritable @param {AbortSignal} signal */
function showPair(pair, views, isWritable, signal) {
  const when = element("span");
  const deadline = deadlineOf(pair.lease);
  const name = deadline === null ? BigInt(pair.lease).toString(16) : time(new Date(deadline));
  const lease = pair.lease === "0" ? "none: it stays until it is deleted" : [name, ", ", remainingOf(pair.lease, signal)];
  tellTime(pair, when, signal);
  const versions = element(
    "a",
    { href: addressOf("time", { key: toParameter(pair.key) }) },
    several(pair.version, "version"),
  );
  return [
    element(
      "dl",
      { class: "facts" },
      fact("Value", bytes(toBytes(pair.value).length)),
      fact("Changed", "in revision ", count(pair.mod_revision), when),
      fact("History", versions, ` since revision ${count(pair.create_revision)}`),
      fact(deadline === null ? "Lease" : "Expires", lease),
    ),
    ...showValue(views),
    element(
      "div",
      { class: "buttons" },
      isWritable && button("Edit", () => editValue(pair), { class: "primary" }),
      button("Copy", () => copy(toText(pair.value) ?? pair.value), { title: "The value, in base64 if it is binary" }),
      isWritable ? button("Delete", () => deleteKey(pair)) : element("span", { class: "quiet" }, "You have read-only access."),
    ),
  ];
}

/** @param {string} name @param {...any} content */
function fact(name, ...content) {
  return element("div", {}, element("dt", {}, name), element("dd", {}, ...content.flat()));
}

/** Members do not know when a revision was made; the history does. @param {Pair} pair @param {HTMLElement} place @param {AbortSignal} signal */
async function tellTime(pair, place, signal) {
  const query = "SELECT committed_at, author, time_source FROM history_of(?) WHERE mod_revision = ?";
  const answer = await sql(query, [{ base64: pair.key }, pair.mod_revision], { signal }).catch(() => null);
  const [row] = answer?.rows ?? [];
  if (row) {
    fill(place, ", ", time(row[0]), showLate(row[2]), row[1] && ` by ${row[1]}`);
  }
}

/** @param {View[]} views */
function showValue(views) {
  const text = element("pre", { class: "value", tabindex: "0", "aria-label": "Value" });
  const rest = element("div");
  const tabs = views.map((view) =>
    element("button", { type: "button", onclick: () => show((preferred = view.name)) }, view.name),
  );
  /** @param {string} name */
  const show = (name) => {
    const chosen = Math.max(0, views.findIndex((view) => view.name === name));
    const whole = views[chosen].read();
    const showAll = () => {
      text.textContent = whole;
      fill(rest);
    };
    text.textContent = whole.slice(0, CHARACTERS_MAX);
    const label = `Show all ${count(whole.length)} characters, not only the first ${count(CHARACTERS_MAX)}`;
    fill(rest, whole.length > CHARACTERS_MAX && element("button", { type: "button", class: "link", onclick: showAll }, label));
    tabs.forEach((tab, place) => tab.setAttribute("aria-pressed", String(place === chosen)));
  };
  show(views[0].secret ? views[0].name : preferred);
  return [element("div", { class: "choices", role: "group", "aria-label": "Show as" }, tabs), text, rest];
}
