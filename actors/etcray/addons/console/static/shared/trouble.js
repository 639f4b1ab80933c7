/**
 * The banner below the header that shows current problems.
 */
import { byId } from "./dom.js";

/** @type {Map<string, string>} */
const troubles = new Map();

/** The message shown while a request is being retried automatically. @param {string} reason */
export function waitingFor(reason = "the gateway cannot be reached") {
  return `No answer: ${reason}. Retrying.`;
}

/**
 * Show a problem of one part of the console. An empty text clears it.
 * @param {string} part
 * @param {string} text
 */
export function trouble(part, text) {
  if ((troubles.get(part) ?? "") === text) {
    return;
  }
  troubles.set(part, text);
  showTrouble();
}

export function showTrouble() {
  const line = byId("trouble");
  const texts = new Set([...troubles.values()].filter(Boolean));
  line.textContent = [...texts].join(" ");
  line.hidden = texts.size === 0;
}
