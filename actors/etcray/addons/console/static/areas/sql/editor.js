/**
 * The SQL editor: completes tables and columns, and runs the query on Ctrl+Enter.
 *
 * Tab accepts a completion. Enter does so only after Ctrl+Space or an arrow key; otherwise it starts a new line.
 */
import { element, fill, quiet } from "../../shared/dom.js";
import { complete, wordAt } from "./completion.js";
import { tables } from "./schema.js";

/** @import { Choice } from "./completion.js" */

/**
 * @param {() => unknown} run
 * @param {AbortSignal} signal
 */
export function makeEditor(run, signal) {
  const list = element("ul", { id: "completion", role: "listbox", class: "plain completion", "aria-label": "Completion", hidden: true });
  const mirror = element("div", { class: "mirror", "aria-hidden": "true" });
  const text = element("textarea", {
    rows: 5,
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    "aria-label": "Query",
    "aria-autocomplete": "list",
    "aria-controls": "completion",
    placeholder: "SELECT … FROM history",
  });
  /** @type {Choice[]} */
  let choices = [];
  let chosen = 0;
  let offers = 0;
  let isChoosing = false;

  function close() {
    offers++;
    isChoosing = false;
    choices = [];
    list.hidden = true;
    text.removeAttribute("aria-activedescendant");
  }

  /** @param {boolean} isWanted Offer completions even if no word has been started. */
  async function offer(isWanted) {
    const own = ++offers;
    const known = await tables().catch(() => []);
    if (own !== offers) {
      return; // the user has typed more, left, or run the query meanwhile
    }
    const cursor = text.selectionStart;
    const word = wordAt(text.value.slice(0, cursor));
    choices = text.selectionEnd === cursor && (word || isWanted) ? complete(text.value, cursor, known) : [];
    if (!choices.length || signal.aborted) {
      close();
      return;
    }
    chosen = 0;
    fill(
      list,
      choices.map((choice, place) =>
        element(
          "li",
          { role: "option", id: `completion-${place}`, onpointerdown: (event) => accept(event, place) },
          element("span", { class: "mono" }, choice.text),
          quiet(choice.note),
        ),
      ),
    );
    list.hidden = false;
    placeAt(cursor - word.length);
    mark();
  }

  function mark() {
    for (const [place, option] of [...list.children].entries()) {
      option.setAttribute("aria-selected", String(place === chosen));
    }
    list.children[chosen]?.scrollIntoView({ block: "nearest" });
    text.setAttribute("aria-activedescendant", `completion-${chosen}`);
  }

  /** Position the completion list below the character at `start`. @param {number} start */
  function placeAt(start) {
    const end = element("span", {}, "​");
    fill(mirror, text.value.slice(0, start), end);
    const left = Math.min(end.offsetLeft, text.clientWidth - list.offsetWidth);
    list.style.left = `${Math.max(0, left)}px`;
    list.style.top = `${end.offsetTop + end.offsetHeight - text.scrollTop + 2}px`;
  }

  /** @param {Event} event @param {number} place */
  function accept(event, place) {
    event.preventDefault();
    const cursor = text.selectionStart;
    const word = wordAt(text.value.slice(0, cursor));
    const { text: wanted } = choices[place];
    insert(wanted, cursor - word.length);
  }

  /** @param {string} wanted @param {number} [start] */
  function insert(wanted, start = text.selectionStart) {
    text.focus();
    text.setSelectionRange(start, text.selectionEnd);
    document.execCommand("insertText", false, wanted); // unlike `setRangeText`, this can be undone
    close();
    const brackets = wanted.match(/\(([^)]*)\)$/);
    if (brackets) {
      const end = start + wanted.length - 1;
      text.setSelectionRange(end - brackets[1].length, end); // select the parameters, which are typed next
    }
  }

  text.addEventListener("input", (event) => {
    const isTyped = /** @type {InputEvent} */ (event).inputType === "insertText";
    isChoosing = false;
    if (isTyped || choices.length) {
      offer(false);
    }
  });
  text.addEventListener("blur", close);
  text.addEventListener("pointerdown", close);
  text.addEventListener("scroll", close);
  text.addEventListener("keydown", (event) => {
    const isOpen = choices.length > 0;
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      close();
      run();
    } else if (event.key === " " && event.ctrlKey) {
      event.preventDefault();
      isChoosing = true;
      offer(true);
    } else if (isOpen && (event.key === "ArrowDown" || event.key === "ArrowUp")) {
      event.preventDefault();
      isChoosing = true;
      chosen = (chosen + (event.key === "ArrowDown" ? 1 : choices.length - 1)) % choices.length;
      mark();
    } else if (isOpen && ((event.key === "Tab" && !event.shiftKey) || (event.key === "Enter" && isChoosing))) {
      accept(event, chosen);
    } else if (["Enter", "Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) {
      close();
    }
  });
  return { box: element("div", { class: "editor" }, text, mirror, list), text, insert };
}
