/**
 * Components that several areas share: notices, errors and dialogs.
 */
import { buttons, element, fill } from "./dom.js";

const MESSAGE_SECONDS = 6;
const BREAKABLE_MAX = 500;
/** How long a dialog's action stays disabled after a failure, so that a hasty second press does not override it. */
const PAUSE_MS = 600;

/** @param {unknown} error */
export function textOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** An error message to show in place of a result. @param {unknown} error */
export function showError(error) {
  return element("p", { class: "notice bad", role: "alert" }, textOf(error));
}

/** Show a notice in a corner for a few seconds. @param {string} text @param {"good" | "warn" | "bad"} [kind] */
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
  const onclick = async (/** @type {MouseEvent} */ event) => {
    if (isRepeat(event)) {
      return;
    }
    try {
      await run();
    } catch (error) {
      tell(textOf(error), "bad");
    }
  };
  return element("button", { ...attributes, onclick }, label);
}

/** Whether this is the second click of a double click. @param {MouseEvent} event */
function isRepeat(event) {
  return event.detail > 1;
}

/**
 * @typedef {object} DialogOptions
 * @property {string} action
 * @property {() => unknown} run
 * @property {boolean} [isDangerous]
 * @property {boolean} [isWide]
 * @property {() => boolean} [hasEdit] Whether the dialog holds unsaved text. If so, leaving it needs a confirmation.
 * @property {boolean} [hasEditor] Leaving the dialog returns to an editor with unsaved text.
 */

/**
 * A dialog. It closes when `run` succeeds, and shows the error if `run` fails. Closing it does not stop `run`: the
 * result waits for the outcome, and a failure opens the dialog again.
 * @param {string} title
 * @param {Child[]} content
 * @param {DialogOptions} options
 * @returns {Promise<boolean>} True if `run` succeeded, false if the dialog was cancelled.
 */
export function dialog(title, content, { action, run, isDangerous = false, isWide = false, hasEdit = () => false, hasEditor = false }) {
  const failure = element("div");
  const submit = element("button", { type: "submit", class: isDangerous ? "danger" : "primary" }, action);
  const cancel = element("button", { onclick: () => box.close() }, hasEditor ? "Back" : "Cancel");
  const form = element("form", {}, element("h2", {}, title), ...content, failure, buttons(cancel, submit));
  const box = element("dialog", { "aria-label": title, class: isWide && "wide" }, form);
  const ended = new AbortController();
  const { signal } = ended;
  let isRunning = false;
  const enable = () => (submit.disabled = isRunning);
  /** Text typed during `run` would be dropped when it succeeds. */
  const fields = [...form.querySelectorAll("input"), ...form.querySelectorAll("textarea")].filter((field) => !field.readOnly);
  const lock = (/** @type {boolean} */ isLocked) => fields.forEach((field) => (field.readOnly = isLocked));

  // The second click, or a held key, was aimed at what was shown before.
  /** @param {MouseEvent} event */
  const dropRepeat = (event) => {
    if (isRepeat(event) && event.target instanceof HTMLButtonElement) {
      event.preventDefault();
      event.stopPropagation();
    }
  };
  box.addEventListener("click", dropRepeat, { capture: true });
  box.addEventListener("keydown", (event) => {
    if (event.key === "Escape" && !event.isComposing) {
      event.preventDefault(); // the browser may close several stacked dialogs at once
      box.close();
    } else if (event.key === "Enter" && event.repeat && !(event.target instanceof HTMLTextAreaElement)) {
      event.preventDefault();
    }
  });
  form.addEventListener("input", enable);
  addEventListener("beforeunload", (event) => (hasEditor || hasEdit()) && event.preventDefault(), { signal });
  document.body.append(box);
  box.showModal();

  return new Promise((resolve) => {
    /** @param {boolean} isDone */
    const end = (isDone) => {
      ended.abort();
      box.close();
      box.remove();
      resolve(isDone);
    };
    form.addEventListener("submit", async (event) => {
      event.preventDefault();
      submit.disabled = isRunning = true;
      fill(failure);
      lock(true);
      try {
        await run();
        end(true);
      } catch (error) {
        isRunning = false;
        fill(failure, showError(error));
        if (!box.open) {
          box.showModal();
        }
        failure.scrollIntoView({ block: "nearest" });
        setTimeout(enable, PAUSE_MS);
      } finally {
        lock(false);
      }
    });
    const onclose = async () => {
      if (box.open) {
        return; // a failure has opened it again
      }
      if (isRunning) {
        tell("The request was already sent and may still take effect. Its outcome will be shown.", "warn");
      } else if (hasEdit()) {
        box.showModal();
        if (await mayDiscard()) {
          end(false);
        }
      } else {
        end(false);
      }
    };
    box.addEventListener("close", onclose, { signal });
  });
}

/** Ask before unsaved text is dropped. */
export function mayDiscard() {
  const text = element("p", {}, "What you typed has not been saved.");
  return dialog("Discard your text?", [text], { action: "Discard", run() {}, isDangerous: true, hasEditor: true });
}
