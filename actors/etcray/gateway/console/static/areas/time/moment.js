/**
 * A picker for a point in the history, by revision or by time, and the histogram of writes.
 *
 * A slider's steps are the borders between the histogram's bars, so both have the same axis of time.
 */
import { button } from "../../shared/components.js";
import { element, fill } from "../../shared/dom.js";
import { count, time } from "../../shared/format.js";
import { BARS } from "./past.js";

/** @import { Extent, Point } from "./past.js" */

const MINUTE_MS = 60_000;

export class Moment {
  #slider = element("input", { type: "range", min: 0, max: BARS, step: 1 });
  #number = element("input", { type: "number", min: 1, step: 1 });
  #clock = element("input", { type: "datetime-local", step: 1 });
  /** @type {Extent} */
  #extent = { first: 1, last: 1, begins: 0, ends: 0, bars: [] };
  /** @type {Point} */
  #point = { revision: 1, ms: 0 };
  #isDragged = false;

  /**
   * @param {string} name The URL's parameter, which also is the element's class.
   * @param {string} label
   * @param {(value: string | number | null) => void} choose Called with a revision or a time when the user has finished.
   * @param {{ label: string, border: number, value: number | null }} extreme What the button and that end of the slider choose.
   */
  constructor(name, label, choose, extreme) {
    this.#slider.setAttribute("aria-label", `${label}, time`);
    this.#slider.addEventListener("input", () => {
      this.#isDragged = true;
      this.#clock.value = local(timeAt(this.#extent, Number(this.#slider.value)));
    });
    this.#slider.addEventListener("pointerup", () => (this.#isDragged = false));
    this.#slider.addEventListener("change", () => {
      this.#isDragged = false;
      const border = Number(this.#slider.value);
      choose(border === extreme.border ? extreme.value : new Date(timeAt(this.#extent, border)).toISOString());
    });
    this.#number.addEventListener("change", () => {
      const revision = Math.min(Math.max(Math.round(Number(this.#number.value)), 1), this.#extent.last);
      this.#number.value = String(revision);
      choose(revision);
    });
    this.#clock.addEventListener("change", () => this.#clock.value && choose(new Date(this.#clock.value).toISOString()));
    // A focused field is not overwritten. It is updated when it loses the focus.
    this.#number.addEventListener("blur", () => (this.#number.value = String(this.#point.revision)));
    this.#clock.addEventListener("blur", () => (this.#clock.value = local(this.#point.ms)));
    this.element = element(
      "div",
      { class: `moment ${name}` },
      element("div", {}, label),
      this.#slider,
      element("label", {}, element("span", {}, "time "), this.#clock),
      element("label", {}, element("span", {}, "revision "), this.#number),
      button(extreme.label, () => choose(extreme.value)),
    );
  }

  /** @param {Extent} extent @param {Point} point */
  show(extent, point) {
    [this.#extent, this.#point] = [extent, point];
    this.#number.max = String(extent.last);
    if (this.#isDragged) {
      return;
    }
    this.#slider.value = String(borderAt(extent, point.ms));
    this.#slider.setAttribute("aria-valuetext", local(point.ms));
    if (document.activeElement !== this.#number) {
      this.#number.value = String(point.revision);
    }
    if (document.activeElement !== this.#clock) {
      this.#clock.value = local(point.ms);
    }
  }
}

/** As a field for a time takes it. @param {number} ms */
function local(ms) {
  return new Date(ms - new Date(ms).getTimezoneOffset() * MINUTE_MS).toISOString().slice(0, 19);
}

/** @param {Extent} extent @param {number} border From 0 to `BARS`. */
function timeAt(extent, border) {
  return Math.round(extent.begins + ((extent.ends - extent.begins) * border) / BARS);
}

/** @param {Extent} extent @param {number} ms */
function borderAt(extent, ms) {
  return Math.round(((ms - extent.begins) * BARS) / Math.max(1, extent.ends - extent.begins));
}

/**
 * A histogram of writes over time. A click selects the end of that bar.
 * @param {HTMLElement} place
 * @param {Extent} extent
 * @param {[number, number]} marked The times between which the bars are marked.
 * @param {(time: string) => void} choose
 */
export function showWrites(place, extent, marked, choose) {
  const most = Math.max(1, ...extent.bars);
  const [from, to] = marked.map((ms) => borderAt(extent, ms));
  const bars = extent.bars.map((writes, at) => {
    const inside = element("div");
    inside.style.height = writes ? `${Math.max(8, 100 * Math.sqrt(writes / most))}%` : "0";
    const title = `${count(writes)} writes from ${new Date(timeAt(extent, at)).toLocaleString("sv")} on`;
    const onclick = () => choose(new Date(timeAt(extent, at + 1)).toISOString());
    return element("div", { title, class: at >= from && at < to && "in", onclick }, inside);
  });
  fill(
    place,
    element("div", {}, "Writes"),
    element("div", { class: "write-bars", "aria-hidden": "true" }, bars),
    element("div", { class: "span quiet" }, time(new Date(extent.begins)), " to ", time(new Date(extent.ends))),
  );
}
