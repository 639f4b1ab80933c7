/**
 * DOM helpers. Children that are strings become text, never markup.
 */

/** @typedef {Node | string | number | null | undefined | false} Child */
/** @typedef {string | number | boolean | null | undefined | ((event: any) => void)} Attribute */

/**
 * An element with attributes and children. A function is a listener: `{ onclick: save }`; `false` and `null` leave an
 * attribute out.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, Attribute>} [attributes]
 * @param {...(Child | Child[])} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  if (tag === "button") {
    made.setAttribute("type", "button"); // it would otherwise submit its form
  }
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      made.addEventListener(name.slice(2), value);
    } else if (value !== false && value !== null && value !== undefined) {
      made.setAttribute(name, value === true ? "" : String(value));
    }
  }
  made.append(...nodes(children));
  return made;
}

/** @param {"span" | "p" | "div" | "ul"} tag @param {string} name @returns {(...children: (Child | Child[])[]) => HTMLElement} */
const styled = (tag, name) => (...children) => element(tag, { class: name }, ...children);

export const quiet = styled("span", "quiet");
export const remark = styled("p", "quiet");
export const notice = styled("p", "notice");
export const caution = styled("p", "notice warn");
export const buttons = styled("div", "buttons");
export const aside = styled("div", "quiet");
export const plainList = styled("ul", "plain");

/** @param {string} text */
export const busy = (text) => element("p", { class: "quiet", "aria-busy": "true" }, text);

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {(Node | string)[]} heads */
export function tableHead(heads) {
  return element("thead", {}, element("tr", {}, heads.map((one) => (one instanceof Node ? one : element("th", { scope: "col" }, one)))));
}

/**
 * Replace an element's children.
 * @param {Element} place
 * @param {...(Child | Child[])} children
 */
export function fill(place, ...children) {
  place.replaceChildren(...nodes(children));
}

/**
 * @param {(Child | Child[])[]} children
 * @returns {(Node | string)[]}
 */
function nodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => child !== null && child !== undefined && child !== false)
    .map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Change the URL's parameters; `null` removes one. The area is notified as after any other navigation.
 * @param {Record<string, string | number | null>} changes
 * @param {{ replace?: boolean, again?: boolean }} [how] `replace`: replace the current entry of the browser's history.
 *   `again`: notify the area also if nothing changes, so that it reads again.
 */
export function go(changes, { replace = false, again = false } = {}) {
  const [path, query = ""] = location.hash.split(/\?(.*)/s);
  const parameters = new URLSearchParams(query);
  for (const [name, value] of Object.entries(changes)) {
    if (value === null) {
      parameters.delete(name);
    } else {
      parameters.set(name, String(value));
    }
  }
  const address = addressOf(path.slice(2), Object.fromEntries(parameters));
  if (again && address === location.hash) {
    dispatchEvent(new HashChangeEvent("hashchange"));
  } else if (replace) {
    location.replace(address);
  } else {
    location.hash = address;
  }
}

/**
 * The URL of a view in the console, for links.
 * @param {string} area
 * @param {Record<string, string | number>} [parameters]
 */
export function addressOf(area, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).map(([name, value]) => [name, String(value)]));
  return `#/${area}${query.size ? `?${query}` : ""}`;
}
