/**
 * A picker for a point in the history, by revision or by time.
 */
import { button, tell } from "../../shared/components.js";
import { element, fill } from "../../shared/dom.js";
import { count, time } from "../../shared/format.js";
import { revisionAt, timeOf } from "./past.js";

/** @import { Extent } from "./past.js" */

const MINUTE_MS = 60_000;

export class Moment {
  #slider = element("input", { type: "range", min: 1, max: 1, step: 1 });
  #number = element("input", { type: "number", min: 1, step: 1 });
  #clock = element("input", { type: "datetime-local", step: 1 });
  #told = 0;
  #signal;

  /**
   * @param {string} label
   * @param {(revision: number) => void} choose Called when the user has finished choosing.
   * @param {string} extreme The button's label.
   * @param {() => void} chooseExtreme
   * @param {AbortSignal} signal
   */
  constructor(label, choose, extreme, chooseExtreme, signal) {
    this.#signal = signal;
    this.#slider.setAttribute("aria-label", `${label}, revision`);
    this.#slider.addEventListener("input", () => (this.#number.value = this.#slider.value));
    this.#slider.addEventListener("change", () => choose(Number(this.#slider.value)));
    this.#number.addEventListener("change", () => {
      const wanted = Math.round(Number(this.#number.value));
      const revision = Math.min(Math.max(wanted, Number(this.#slider.min)), Number(this.#slider.max));
      this.#number.value = String(revision);
      choose(revision);
    });
    // A focused field is not overwritten. It is updated when it loses the focus.
    this.#number.addEventListener("blur", () => (this.#number.value = String(this.#told)));
    this.#clock.addEventListener("blur", () => this.#tellTime(this.#told));
    this.#clock.addEventListener("change", async () => {
      if (this.#clock.value) {
        const revision = await revisionAt(new Date(this.#clock.value), signal).catch((error) => void tell(error.message, "bad"));
        if (revision !== undefined) {
          choose(Math.max(Number(revision ?? 0), Number(this.#slider.min)));
        }
      }
    });
    this.element = element(
      "div",
      { class: "moment" },
      element("div", {}, label),
      this.#slider,
      element("label", {}, element("span", {}, "revision "), this.#number),
      element("label", {}, element("span", {}, "at "), this.#clock),
      button(extreme, chooseExtreme),
    );
  }

  /** @param {Extent} extent @param {number} revision */
  show(extent, revision) {
    this.#slider.min = this.#number.min = String(extent.first);
    this.#slider.max = this.#number.max = String(extent.last);
    if (document.activeElement !== this.#slider || revision !== this.#told) {
      this.#slider.value = String(revision);
      if (document.activeElement !== this.#number) {
        this.#number.value = String(revision);
      }
    }
    if (revision !== this.#told) {
      this.#told = revision;
      this.#tellTime(revision);
    }
  }

  /** @param {number} revision */
  async #tellTime(revision) {
    const made = await timeOf(revision, this.#signal).catch(() => null);
    if (made !== null && revision === this.#told && document.activeElement !== this.#clock) {
      const date = new Date(made);
      const local = new Date(date.getTime() - date.getTimezoneOffset() * MINUTE_MS);
      this.#clock.value = local.toISOString().slice(0, 19);
    }
  }
}

/**
 * A histogram of writes over time. A click selects that time.
 * @param {HTMLElement} place
 * @param {Extent} extent
 * @param {[number, number]} marked The revisions between which the bars are marked.
 * @param {(revision: number) => void} choose
 */
export function showWrites(place, extent, marked, choose) {
  const most = Math.max(1, ...extent.bars.map((bar) => bar.writes));
  const span = (extent.ends - extent.begins) / extent.bars.length;
  const bars = extent.bars.map((bar, at) => {
    const inside = element("div");
    inside.style.height = bar.writes ? `${Math.max(8, 100 * Math.sqrt(bar.writes / most))}%` : "0";
    const title = `${count(bar.writes)} writes from ${new Date(extent.begins + at * span).toLocaleString("sv")} on`;
    const isMarked = bar.revision > marked[0] && bar.revision <= marked[1];
    return element("div", { title, class: isMarked && "in", onclick: () => choose(bar.revision) }, inside);
  });
  fill(
    place,
    element("div", {}, "Writes"),
    time(new Date(extent.begins)),
    element("div", { class: "write-bars", "aria-hidden": "true" }, bars),
    time(new Date(extent.ends)),
  );
}
