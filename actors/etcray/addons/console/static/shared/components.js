/**
 * Components that several areas share: notices, errors and dialogs.
 */
import { element, fill } from "./dom.js";

/** @import { Child } from "./dom.js" */

const MESSAGE_SECONDS = 6;
const BREAKABLE_MAX = 500;

/** @param {unknown} error */
export function textOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** An error message to show in place of a result. @param {unknown} error */
export function showError(error) {
  return element("p", { class: "notice bad", role: "alert" }, textOf(error));
}

/** Show a notice in a corner for a few seconds. @param {string} text @param {"good" | "bad"} [kind] */
export function tell(text, kind = "good") {
  const message = element("p", { class: `notice ${kind}` }, text);
  document.getElementById("messages")?.append(message);
  setTimeout(() => message.remove(), MESSAGE_SECONDS * 1000);
}

/** A key or path whose lines break after its separators, and not within a word. @param {string} text */
export function breakable(text) {
  const parts = text.slice(0, BREAKABLE_MAX).split(/(?<=[/.\]])(?!\.)/);
  return element("span", {}, parts.flatMap((part, at) => (at ? [element("wbr"), part] : [part])), text.slice(BREAKABLE_MAX));
}

/** A link from the detail pane back to the list, for windows that fit only one of them. */
export function backLink() {
  return element("a", { class: "back", href: location.hash.split("?")[0] }, "← back to the list");
}

/** Copy to the clipboard. Also works without TLS, where the Clipboard API is unavailable. @param {string} text */
export async function copy(text) {
  if (navigator.clipboard) {
    await navigator.clipboard.writeText(text);
  } else {
    const area = element("textarea");
    area.value = text;
    document.body.append(area);
    area.select();
    document.execCommand("copy");
    area.remove();
  }
  tell("Copied.");
}

/** @param {string} label @param {() => unknown} run Its errors are shown to the user. @param {Record<string, any>} [attributes] */
export function button(label, run, attributes = {}) {
  const onclick = async () => {
    try {
      await run();
    } catch (error) {
      tell(textOf(error), "bad");
    }
  };
  return element("button", { type: "button", ...attributes, onclick }, label);
}

/**
 * A dialog. It closes when `run` succeeds, and shows the error if `run` fails.
 * @param {string} title
 * @param {Child[]} content
 * @param {{ action: string, run: () => unknown, isDangerous?: boolean, isWide?: boolean }} what
 * @returns {Promise<boolean>} True if `run` succeeded, false if the dialog was cancelled.
 */
export function dialog(title, content, { action, run, isDangerous = false, isWide = false }) {
  const failure = element("div");
  const submit = element("button", { class: isDangerous ? "danger" : "primary" }, action);
  const cancel = element("button", { type: "button", onclick: () => box.close() }, "Cancel");
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      await run();
      box.close("done");
    } catch (error) {
      fill(failure, showError(error));
    } finally {
      submit.disabled = false;
    }
  };
  const heading = element("h2", { id: "dialog-title" }, title);
  const buttons = element("div", { class: "buttons" }, cancel, submit);
  const box = element(
    "dialog",
    { "aria-labelledby": "dialog-title", class: isWide && "wide" },
    element("form", { onsubmit }, heading, ...content, failure, buttons),
  );
  document.body.append(box);
  box.showModal();
  return new Promise((resolve) => {
    box.addEventListener("close", () => {
      box.remove();
      resolve(box.returnValue === "done");
    });
  });
}
