/**
 * The Keys area: the current keys, updated live.
 */
import { fromParameter, toParameter, toText } from "../shared/bytes.js";
import { showError } from "../shared/components.js";
import { buttons, element, fill, go, remark } from "../shared/dom.js";
import { several } from "../shared/format.js";
import { mayWrite } from "../shared/permissions.js";
import { levelsNow } from "../shared/store.js";
import { Tree } from "../shared/tree.js";
import { follow } from "../shared/watches.js";
import { createKey } from "./keys/editing.js";
import { showLeases } from "./keys/leases.js";
import { showKey } from "./keys/one_key.js";
import { showPrefix } from "./keys/prefix.js";
import { showFound } from "./keys/search.js";

/** @type {Area["open"]} */
export function open(place, signal) {
  const tree = new Tree(
    levelsNow(signal),
    (child) => {
      const name = toParameter(child.name);
      go(child.is_prefix ? { prefix: name, key: null, leases: null } : { key: name, prefix: null, leases: null });
    },
    "Keys",
  );
  const search = element("input", {
    type: "search",
    placeholder: "Search keys and values",
    "aria-label": "Search keys and values",
  });
  search.addEventListener("change", () => go({ search: search.value || null }));
  search.addEventListener("keydown", (event) => {
    // An unchanged text fires no change event.
    if (event.key === "Enter" && search.value === current.get("search")) {
      find();
    }
  });
  const total = remark();
  const found = element("div", { class: "found", hidden: true });
  const create = element("button", { hidden: true, onclick: () => createKey(prefixOf(current)) }, "New key");
  const tools = buttons(
    total,
    element("button", { onclick: () => go({ leases: "", key: null, prefix: null }, { again: true }) }, "Leases"),
    create,
  );
  const detail = element("section", { class: "detail", "aria-label": "Chosen" });
  place.append(element("section", { class: "list" }, search, tree.head, tree.element, found, tools), detail);
  place.classList.add("panes");

  let current = new URLSearchParams();
  let shown = new AbortController();
  let searching = new AbortController();
  const find = () => {
    searching.abort();
    searching = new AbortController();
    showFound(found, search.value, AbortSignal.any([signal, searching.signal]));
  };
  const refresh = async () => {
    const revision = await tree.refresh();
    total.textContent = several(tree.keys, "key");
    return revision;
  };
  const started = tree.start();
  started
    .then(async () => {
      create.hidden = !(await mayWrite(null, signal));
    })
    .then(() => follow(refresh, () => tree.ranges, signal))
    .catch((error) => signal.aborted || tree.element.replaceWith(showError(error)));

  return async (address) => {
    const before = current;
    current = address;
    const [key, prefix] = [address.get("key"), address.get("prefix")];
    if (address.get("search") !== before.get("search") || before.size === 0) {
      search.value = address.get("search") ?? "";
      tree.head.hidden = tree.element.hidden = Boolean(search.value);
      find();
    }
    shown.abort();
    shown = new AbortController();
    const now = AbortSignal.any([signal, shown.signal]);
    place.classList.toggle("has-choice", key !== null || prefix !== null || address.has("leases"));
    if (key !== null) {
      showKey(detail, fromParameter(key), now);
    } else if (prefix !== null) {
      showPrefix(detail, fromParameter(prefix), now);
    } else if (address.has("leases")) {
      showLeases(detail, now);
    } else {
      fill(detail, remark("Choose a key to see its value, or a folder to see what is in it."));
    }
    await started.catch(() => {});
    const name = key ?? prefix;
    await tree.reveal(name === null ? null : fromParameter(name)).catch(() => {});
  };
}

/** The prefix to suggest for a new key. @param {URLSearchParams} address */
function prefixOf(address) {
  const text = toText(fromParameter(address.get("prefix") ?? address.get("key") ?? "/")) ?? "/";
  return address.has("prefix") ? text : text.replace(/[^/]*$/, "");
}
