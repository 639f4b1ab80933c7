/**
 * One key: its value in several formats, its metadata, and its actions.
 */
import { nameOf, toBytes, toParameter } from "../../shared/bytes.js";
import { sql } from "../../shared/calls.js";
import { backLink, breakable, button, showError } from "../../shared/components.js";
import { addressOf, buttons, element, fill, notice, quiet } from "../../shared/dom.js";
import { bytes, count, several, time } from "../../shared/format.js";
import { mayWrite } from "../../shared/permissions.js";
import { deadlineOf, readPair } from "../../shared/store.js";
import { copyButton, showValue } from "../../shared/value.js";
import { viewsOf } from "../../shared/views.js";
import { follow } from "../../shared/watches.js";
import { showLate } from "../time/changes.js";
import { deleteKey, editValue } from "./editing.js";
import { remainingOf } from "./leases.js";

/** Follow a key until the signal is aborted. @param {HTMLElement} place @param {Base64} key @param {AbortSignal} signal */
export async function showKey(place, key, signal) {
  const content = element("div", { class: "content" });
  fill(place, backLink(), element("h2", { class: "mono" }, breakable(nameOf(key))), content);
  /** @type {boolean | undefined} */
  let isWritable;
  /** @type {{ pair: Pair | null, revision: number } | undefined} */
  let shown;
  /** @type {Promise<unknown>} */
  let rereading = Promise.resolve();

  async function read() {
    const found = await readPair(key, signal);
    const { pair, revision } = found;
    isWritable ??= await mayWrite(key, signal); // after the first read, which may have asked for a login
    const views = pair ? await viewsOf(pair.value, pair.mod_revision, signal, key) : [];
    if (!shown || (revision >= shown.revision && pair?.mod_revision !== shown.pair?.mod_revision)) {
      shown = found;
      fill(content, pair ? [...showPair(pair, views, signal), showActions(isWritable)] : showNothing(key));
    }
    return revision;
  }

  /** The pair on the screen, once that shows the user's last write. */
  async function current() {
    await rereading;
    if (!shown?.pair) {
      throw new Error("There is no such key now.");
    }
    return shown.pair;
  }

  /** The watch reports a write only after a pause, so the key is read again at once. @param {(pair: Pair) => Promise<void>} action */
  async function change(action) {
    await action(await current());
    rereading = read().catch(failed);
  }

  /** @param {boolean} mayChange */
  function showActions(mayChange) {
    return buttons(
      mayChange && button("Edit", () => change(editValue), { class: "primary" }),
      copyButton(async () => (await current()).value),
      mayChange ? button("Delete", () => change(deleteKey)) : quiet("You have read-only access."),
    );
  }

  /** @param {unknown} error */
  function failed(error) {
    if (!signal.aborted) {
      shown = undefined;
      fill(content, showError(error));
    }
  }

  await follow(read, () => [{ key }], signal).catch(failed);
}

/** @param {Base64} key */
function showNothing(key) {
  const versions = element("a", { href: addressOf("time", { key: toParameter(key) }) }, "its versions");
  return notice("There is no such key now. If there was one, see ", versions, ".");
}

/** @param {Pair} pair @param {View[]} views @param {AbortSignal} signal */
function showPair(pair, views, signal) {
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
