/**
 * A whole value, present or past: shown in the format that the user chooses, and copied.
 */
import { toText } from "./bytes.js";
import { button, copy } from "./components.js";
import { buttons, element, fill } from "./dom.js";
import { count } from "./format.js";

/** Browsers need seconds to break a megabyte into lines. */
const CHARACTERS_MAX = 100_000;

/** The format that the user chose last. It also applies to the next key that supports it. */
let preferred = "";

/** @param {View[]} views */
export function showValue(views) {
  const text = element("pre", { class: "value", tabindex: "0", "aria-label": "Value" });
  const rest = element("div");
  const tabs = views.map((view) =>
    element("button", { onclick: () => show((preferred = view.name)) }, view.name),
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
    fill(rest, whole.length > CHARACTERS_MAX && element("button", { class: "link", onclick: showAll }, label));
    tabs.forEach((tab, place) => tab.setAttribute("aria-pressed", String(place === chosen)));
  };
  show(views[0].secret ? views[0].name : preferred);
  return [element("div", { class: "choices", role: "group", "aria-label": "Show as" }, tabs), text, rest];
}

/** @param {() => Base64 | Promise<Base64>} read */
export function copyButton(read) {
  const run = async () => {
    const value = await read();
    await copy(toText(value) ?? value);
  };
  return button("Copy", run, { title: "The value, in base64 if it is binary" });
}

/**
 * A past value, folded until the user opens it. A masked Secret has no other format, and cannot be copied.
 * @param {{ value: Base64 | null, revision: number } | null} past
 * @param {View[]} views
 * @param {boolean} showsSecrets
 */
export function showPastValue(past, views, showsSecrets) {
  if (!past || past.value === null) {
    return null;
  }
  const { value, revision } = past;
  const content = element("div");
  const ontoggle = () =>
    views[0].secret && !showsSecrets
      ? fill(content, showValue([views[0]]))
      : fill(content, showValue(views.filter(({ secret }) => !secret)), buttons(copyButton(() => value)));
  return element("details", { class: "past-value", ontoggle }, element("summary", {}, `The whole value of revision ${count(revision)}`), content);
}
