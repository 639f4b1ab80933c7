/**
 * The router: opens the area that the URL names, and closes the previous one.
 */
import { busy, byId } from "./shared/dom.js";
import { showError } from "./shared/components.js";
import { showHeartbeat } from "./shared/heartbeat.js";
import { showTrouble } from "./shared/trouble.js";
import { showSession } from "./shared/session.js";
import { showSource } from "./shared/source.js";

/**
 * What the module of an area exports.
 * @typedef {object} Area
 * @property {(place: HTMLElement, signal: AbortSignal) => Moved} open Render into `place`. The signal is aborted when the
 *   user leaves the area, and `place` is then emptied.
 */
/** @typedef {(parameters: URLSearchParams) => void} Moved Called with the URL's parameters, at once and
 *   whenever they change. */

/** @type {Record<string, () => Promise<Area>>} */
const areas = {
  keys: () => import("./areas/keys.js"),
  time: () => import("./areas/time.js"),
  sql: () => import("./areas/sql.js"),
  cluster: () => import("./areas/cluster.js"),
  experiments: () => import("./areas/experiments.js"),
};

const place = byId("place");
const links = /** @type {NodeListOf<HTMLAnchorElement>} */ (document.querySelectorAll("nav a"));

let shown = "";
let leaving = new AbortController();
/** @type {Moved} */
let moved = () => {};

/** The area and the parameters in the current URL. */
function read() {
  const [, name = "", query = ""] = location.hash.match(/^#\/([a-z]*)\??(.*)$/) ?? [];
  return { name, parameters: new URLSearchParams(query) };
}

async function show() {
  const { name } = read();
  if (!(name in areas)) {
    location.replace("#/keys");
    return;
  }
  if (name !== shown) {
    await open(name);
  }
  const now = read(); // the user may have navigated while the area was loading
  if (now.name === shown) {
    moved(now.parameters);
  }
}

/** @param {string} name */
async function open(name) {
  leaving.abort();
  leaving = new AbortController();
  const { signal } = leaving;
  shown = name;
  moved = () => {};
  for (const link of links) {
    const isHere = link.hash === `#/${name}`;
    link.removeAttribute("aria-current");
    if (isHere) {
      link.setAttribute("aria-current", "page");
      document.title = `${link.textContent} · etcray`;
    }
  }
  place.replaceChildren(busy("…"));
  try {
    const area = await areas[name]();
    if (!signal.aborted) {
      place.replaceChildren();
      place.className = `area-${name}`;
      moved = area.open(place, signal);
    }
  } catch (error) {
    shown = "";
    place.replaceChildren(showError(error));
  }
}

document.querySelector(".skip")?.addEventListener("click", () => place.focus());
showTrouble();
showSession();
showSource();
showHeartbeat();
addEventListener("hashchange", show);
show();
