/**
 * The latest log events, newest first.
 */
import { element, fill, quiet } from "../../shared/dom.js";
import { time } from "../../shared/format.js";

/** @import { LogEvent } from "./overview.js" */

const EVENTS_MAX = 500;
const BAD = /^(died|failed|slow_|refused|alarm)/;

export function makeEvents() {
  const list = element("ol", { class: "plain events", reversed: true });
  const actors = element("select", { "aria-label": "Filter by actor", onchange: () => filter() }, element("option", { value: "" }, "all"));
  /** @type {Set<string>} */
  const known = new Set();
  /** A reopened stream repeats events that are already shown. @type {Set<string>} */
  const seen = new Set();

  function filter() {
    for (const line of /** @type {NodeListOf<HTMLElement>} */ (list.querySelectorAll("li[data-actor]"))) {
      line.hidden = actors.value !== "" && line.dataset.actor !== actors.value;
    }
  }

  /** @param {LogEvent[]} all */
  function add(all) {
    const events = all.filter((event) => !seen.has(JSON.stringify(event)));
    events.forEach((event) => seen.add(JSON.stringify(event)));
    for (const oldest of [...seen].slice(0, -2 * EVENTS_MAX)) {
      seen.delete(oldest);
    }
    if (!events.length) {
      return;
    }
    list.prepend(...events.toReversed().map(show));
    while (list.children.length > EVENTS_MAX) {
      list.lastElementChild?.remove();
    }
    const size = known.size;
    events.forEach(({ actor }) => known.add(actor));
    if (known.size > size) {
      const { value } = actors;
      const names = [...known].toSorted();
      fill(actors, element("option", { value: "" }, "all"), names.map((name) => element("option", { value: name, selected: name === value }, name)));
    }
    filter();
  }

  return { element: element("div", {}, element("label", {}, "Of ", actors), list), add };
}

/** @param {LogEvent} event */
function show({ time: at, actor, event, ...fields }) {
  const details = Object.entries(fields).map(([name, value]) => [quiet(` ${name} `), String(value)]);
  return element(
    "li",
    { "data-actor": actor },
    time(at),
    element("span", {}, actor),
    element("span", {}, element("strong", { class: BAD.test(event) && "bad-text" }, event.replaceAll("_", " ")), details.flat()),
  );
}
