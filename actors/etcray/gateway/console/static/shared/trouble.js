/**
 * The line below the header that says what does not work at the moment.
 */

/** @type {Map<string, string>} */
const troubles = new Map();

/** What is said while something is asked again by itself. @param {string} reason */
export function waitingFor(reason = "the gateway cannot be reached") {
  return `No answer: ${reason}. Retrying.`;
}

/**
 * Say what is wrong with a part of the console, or with an empty text that it works again.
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
  const line = /** @type {HTMLElement} */ (document.getElementById("trouble"));
  const texts = new Set([...troubles.values()].filter(Boolean));
  line.textContent = [...texts].join(" ");
  line.hidden = texts.size === 0;
}
