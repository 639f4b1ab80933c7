/**
 * The key tree. Only expanded levels are loaded, and only visible rows are in the DOM.
 */
import { fromBytes, nameOf, toBytes } from "./bytes.js";
import { tell, textOf } from "./components.js";
import { element } from "./dom.js";
import { bytes, count } from "./format.js";

/**
 * @typedef {object} Child A key, or all keys with the same prefix up to a slash.
 * @property {Base64} name
 * @property {boolean} is_prefix
 * @property {number} keys
 * @property {number} size
 * @property {boolean} is_exact
 * @property {number} mod_revision
 */
/** @import { Range } from "./watches.js" */
/** @typedef {{ revision: number, keys: number, children: Child[], next: Base64, ranges?: Range[] }} Level */
/** @typedef {(prefix: Base64, start: Base64, limit: number) => Promise<Level>} Load */
/** @typedef {{ child: Child, parent: Base64, depth: number } | { more: Base64, depth: number }} Row */

const ROW_PIXELS = 26;
const PAGE = 200;
const PAGE_MAX = 1000;
const PAGES_SEARCHED = 10;
const ROWS_BEYOND = 10;
const SLASH = "/".charCodeAt(0);

export class Tree {
  /** @type {Map<Base64, Level>} The loaded levels, by prefix. */
  #levels = new Map();
  /** @type {Set<Base64>} */
  #open = new Set([""]);
  /** @type {Row[]} */
  #rows = [];
  /** @type {Map<Base64, number>} When a child was seen to change. */
  #changed = new Map();
  /** @type {Base64 | null} */
  #chosen = null;
  #active = 0;
  /** @type {Promise<Level> | null} The further page that is being loaded. */
  #loading = null;
  #reads = 0;
  /** @type {WeakMap<Level, number>} The order in which the levels were requested. */
  #order = new WeakMap();
  #load;
  #choose;
  #space = element("div", { class: "tree-space" });

  /**
   * @param {Load} load
   * @param {(child: Child) => void} choose Called when the user selects a row.
   * @param {string} label
   */
  constructor(load, choose, label) {
    this.#load = load;
    this.#choose = choose;
    this.head = element(
      "div",
      { class: "tree-head quiet", "aria-hidden": "true" },
      element("span", { class: "name" }, "Name"),
      element("span", { class: "number" }, "Keys"),
      element("span", { class: "number", title: "Size of keys and values; ~ marks an estimate" }, "Size"),
    );
    this.element = element("div", { class: "tree", role: "tree", tabindex: "0", "aria-label": label }, this.#space);
    this.element.addEventListener("keydown", (event) => this.#press(event));
    this.element.addEventListener("scroll", () => this.#draw(), { passive: true });
    this.#space.addEventListener("click", (event) => this.#click(event));
    new ResizeObserver(() => this.#draw()).observe(this.element);
  }

  /** The total number of keys, if it is known. */
  get keys() {
    return this.#levels.get("")?.keys ?? 0;
  }

  /** The key ranges to watch for changes. */
  get ranges() {
    return this.#levels.get("")?.ranges ?? [];
  }

  /** Reload all expanded levels. @returns {Promise<number>} The oldest revision that is shown. */
  async refresh() {
    const revision = await this.#reload("");
    this.#flatten();
    return revision;
  }

  /** Expand all ancestors of a key or prefix, and select it. @param {Base64 | null} name */
  async reveal(name) {
    this.#chosen = name;
    if (name !== null) {
      const whole = toBytes(name);
      let parent = "";
      for (let place = whole.indexOf(SLASH); place >= 0; place = whole.indexOf(SLASH, place + 1)) {
        if (place + 1 < whole.length) {
          const prefix = fromBytes(whole.subarray(0, place + 1));
          await this.#find(parent, prefix);
          await this.#openPrefix(prefix);
          parent = prefix;
        }
      }
      await this.#find(parent, name);
    }
    this.#flatten();
    const row = this.#rows.findIndex((one) => "child" in one && one.child.name === name);
    if (row >= 0) {
      this.#activate(row);
    }
  }

  /**
   * Load more pages of a level until the child is found, up to `PAGES_SEARCHED` pages. A level that lacks it is
   * first read again, because the child may be newer.
   * @param {Base64} prefix
   * @param {Base64} name
   */
  async #find(prefix, name) {
    const isFound = () => this.#levels.get(prefix)?.children.some((child) => child.name === name);
    if (!isFound()) {
      await this.#read(prefix);
    }
    for (let pages = 0; pages < PAGES_SEARCHED && !isFound() && this.#levels.get(prefix)?.next; pages++) {
      await this.#loading;
      await this.#more(prefix);
    }
  }

  /** Read a level and all expanded levels under it. @param {Base64} prefix @returns {Promise<number>} Their oldest revision. */
  async #reload(prefix) {
    const level = await this.#read(prefix);
    let { revision } = level;
    for (const child of level.children) {
      if (child.is_prefix && this.#open.has(child.name)) {
        revision = Math.min(revision, await this.#reload(child.name));
      }
    }
    return revision;
  }

  /** Read as many children as are loaded. Their number may grow meanwhile. @param {Base64} prefix */
  async #read(prefix) {
    const wanted = () => Math.max(PAGE, this.#levels.get(prefix)?.children.length ?? 0);
    const order = ++this.#reads;
    const level = await this.#load(prefix, "", Math.min(wanted(), PAGE_MAX));
    while (level.next && level.children.length < wanted()) {
      const more = await this.#load(prefix, level.next, PAGE_MAX);
      level.children.push(...more.children);
      level.next = more.next;
    }
    const before = this.#levels.get(prefix);
    if (before && (this.#order.get(before) ?? 0) > order) {
      return before; // a later request was answered first
    }
    this.#notice(before, level);
    this.#order.set(level, order);
    this.#levels.set(prefix, level);
    return level;
  }

  /** @param {Level | undefined} before @param {Level} now */
  #notice(before, now) {
    if (before && before.revision < now.revision) {
      const known = new Map(before.children.map((child) => [child.name, child]));
      for (const child of now.children) {
        const old = known.get(child.name);
        if (!old || old.keys !== child.keys || old.size !== child.size || old.mod_revision !== child.mod_revision) {
          this.#changed.set(child.name, Date.now());
        }
      }
    }
  }

  /**
   * Expand a prefix, and keep expanding while its only child is another prefix. Nothing under a collapsed prefix is
   * refreshed, so it is read again.
   * @param {Base64} prefix
   */
  async #openPrefix(prefix) {
    if (this.#open.has(prefix) && this.#levels.has(prefix)) {
      return;
    }
    this.#open.add(prefix);
    this.#levels.delete(prefix);
    await this.#reload(prefix);
    const [only, second] = this.#levels.get(prefix)?.children ?? [];
    if (only?.is_prefix && !second) {
      await this.#openPrefix(only.name);
    }
  }

  async start() {
    await this.#openPrefix("");
    this.#flatten();
  }

  /** @param {Base64} prefix */
  async #more(prefix) {
    const level = this.#levels.get(prefix);
    if (!level?.next || this.#loading) {
      return;
    }
    this.#loading = this.#load(prefix, level.next, PAGE_MAX);
    try {
      const more = await this.#loading;
      level.children.push(...more.children);
      level.next = more.next;
    } finally {
      this.#loading = null;
    }
    this.#flatten();
  }

  #flatten() {
    const top = this.#rows[Math.floor(this.element.scrollTop / ROW_PIXELS)];
    const offset = this.element.scrollTop % ROW_PIXELS;
    this.#rows = [];
    this.#add("", 0);
    if (top && "child" in top && this.element.scrollTop > 0) {
      const now = this.#rows.findIndex((row) => "child" in row && row.child.name === top.child.name);
      this.#space.style.height = `${this.#rows.length * ROW_PIXELS}px`;
      if (now >= 0) {
        this.element.scrollTop = now * ROW_PIXELS + offset;
      }
    }
    this.#active = Math.min(this.#active, Math.max(0, this.#rows.length - 1));
    this.#draw();
  }

  /** @param {Base64} prefix @param {number} depth */
  #add(prefix, depth) {
    const level = this.#levels.get(prefix);
    for (let child of level?.children ?? []) {
      // A prefix whose only child is another prefix shares a row with it.
      let inside = this.#levels.get(child.name);
      while (child.is_prefix && inside?.children.length === 1 && inside.children[0].is_prefix) {
        [child] = inside.children;
        inside = this.#levels.get(child.name);
      }
      this.#rows.push({ child, parent: prefix, depth });
      if (child.is_prefix && this.#open.has(child.name)) {
        this.#add(child.name, depth + 1);
      }
    }
    if (level?.next) {
      this.#rows.push({ more: prefix, depth });
    }
  }

  #draw() {
    this.#space.style.height = `${this.#rows.length * ROW_PIXELS}px`;
    const first = Math.max(0, Math.floor(this.element.scrollTop / ROW_PIXELS) - ROWS_BEYOND);
    const last = Math.ceil((this.element.scrollTop + this.element.clientHeight) / ROW_PIXELS) + ROWS_BEYOND;
    const shown = this.#rows.slice(first, last);
    update(
      this.#space,
      shown.map((row, place) => this.#rowElement(row, first + place)),
    );
    this.element.setAttribute("aria-activedescendant", `row${this.#active}`);
    const more = shown.find((row) => "more" in row);
    if (more && "more" in more) {
      this.#more(more.more).catch((error) => tell(textOf(error), "bad"));
    }
  }

  /** @param {Row} row @param {number} place */
  #rowElement(row, place) {
    const common = { role: "treeitem", id: `row${place}`, "aria-level": row.depth + 1 };
    const made =
      "more" in row
        ? element("div", { ...common, class: "quiet" }, "…")
        : element(
            "div",
            {
              ...common,
              class: Date.now() - (this.#changed.get(row.child.name) ?? 0) < 1000 ? "changed" : null,
              "aria-expanded": row.child.is_prefix ? String(this.#open.has(row.child.name)) : null,
              "aria-selected": String(row.child.name === this.#chosen),
            },
            element("span", { class: "name" }, labelOf(row.child.name, row.parent)),
            element("span", { class: "number quiet" }, row.child.is_prefix && count(row.child.keys)),
            element("span", { class: "number quiet" }, sizeOf(row.child)),
          );
    made.dataset.place = String(place);
    made.classList.toggle("active", place === this.#active);
    made.style.top = `${place * ROW_PIXELS}px`;
    made.style.paddingInlineStart = `${row.depth * 14 + 20}px`;
    return made;
  }

  /** @param {MouseEvent} event */
  #click(event) {
    const found = event.target instanceof Element ? event.target.closest("[data-place]") : null;
    if (found instanceof HTMLElement) {
      this.#active = Number(found.dataset.place);
      this.#enter();
    }
  }

  async #enter() {
    const row = this.#rows[this.#active];
    if (!row || !("child" in row)) {
      return;
    }
    const { child } = row;
    if (child.is_prefix) {
      await this.#toggle(child, !this.#open.has(child.name));
    }
    this.#choose(child);
  }

  /** @param {Child} child @param {boolean} isOpen */
  async #toggle(child, isOpen) {
    try {
      if (isOpen) {
        await this.#openPrefix(child.name);
      } else {
        this.#open.delete(child.name);
        this.#levels.delete(child.name);
      }
      this.#flatten();
    } catch (error) {
      tell(textOf(error), "bad");
    }
  }

  /** @param {number} place */
  #activate(place) {
    this.#active = Math.max(0, Math.min(place, this.#rows.length - 1));
    const top = this.#active * ROW_PIXELS;
    const { scrollTop, clientHeight } = this.element;
    if (top < scrollTop) {
      this.element.scrollTop = top;
    } else if (top + ROW_PIXELS > scrollTop + clientHeight) {
      this.element.scrollTop = top + ROW_PIXELS - clientHeight;
    }
    this.#draw();
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const page = Math.floor(this.element.clientHeight / ROW_PIXELS);
    /** @type {Record<string, number>} */
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    const row = this.#rows[this.#active];
    if (event.key in steps) {
      this.#activate(this.#active + steps[event.key]);
    } else if (event.key === "Enter" || event.key === " ") {
      this.#enter();
    } else if (row && "child" in row && event.key === "ArrowRight" && row.child.is_prefix) {
      if (this.#open.has(row.child.name)) {
        this.#activate(this.#active + 1);
      } else {
        this.#toggle(row.child, true);
      }
    } else if (row && "child" in row && event.key === "ArrowLeft") {
      if (row.child.is_prefix && this.#open.has(row.child.name)) {
        this.#toggle(row.child, false);
      } else {
        const parent = this.#rows.slice(0, this.#active).findLastIndex((one) => one.depth < row.depth);
        this.#activate(Math.max(parent, 0));
      }
    } else {
      return;
    }
    event.preventDefault();
  }
}

/**
 * Replace only the rows that differ: a row that is replaced during a click loses the click event.
 * @param {Element} place
 * @param {Element[]} rows
 */
function update(place, rows) {
  const before = [...place.children];
  rows.forEach((row, at) => {
    if (!before[at]) {
      place.append(row);
    } else if (!before[at].isEqualNode(row)) {
      before[at].replaceWith(row);
    }
  });
  before.slice(rows.length).forEach((row) => row.remove());
}

/** The name without its parent's prefix; a dot for the key that equals the prefix. @param {Base64} name @param {Base64} parent */
function labelOf(name, parent) {
  const rest = toBytes(name).subarray(toBytes(parent).length);
  return rest.length ? nameOf(fromBytes(rest)) : ".";
}

/** The size of keys and values, with a `~` if it is an estimate. @param {{ size: number, is_exact: boolean }} child */
export function sizeOf(child) {
  return `${child.is_exact ? "" : "~"}${bytes(child.size)}`;
}
