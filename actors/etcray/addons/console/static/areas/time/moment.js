/**
 * A picker for a point in the history, by revision or by time, and the histogram of writes.
 *
 * A slider's steps are the borders between the histogram's bars, so both have the same axis of time.
 */
import { button } from "../../shared/components.js";
import { aside, buttons, element, fill, go } from "../../shared/dom.js";
import { count, time } from "../../shared/format.js";
import { BARS } from "./past.js";

/** @import { Point } from "./past.js" */

const MINUTE_MS = 60_000;
const UNITS_MS = { m: MINUTE_MS, h: 60 * MINUTE_MS, d: 1440 * MINUTE_MS };
const RECENT = { "Last 15 minutes": "now-15m", "Last hour": "now-1h", "Last day": "now-1d" };

/** Turns `now` or an age such as `now-15m` into a time, and leaves anything else as it is. @param {string | null} moment */
export function fixed(moment) {
  const [found, number = 0, unit = "m"] = moment?.match(/^now(?:-(\d{1,6})([mhd]))?$/) ?? [];
  return found ? new Date(Date.now() - Number(number) * UNITS_MS[/** @type {"m"} */ (unit)]).toISOString() : moment;
}

export class Moment {
  #slider = element("input", { type: "range", min: 0, max: BARS, step: 1 });
  #number = element("input", { type: "number", min: 1, step: 1 });
  #clock = element("input", { type: "datetime-local", step: 1 });
  /** @type {Extent} */
  #extent = { first: 1, last: 1, seen: 1, oldest: 0, newest: 0, begins: 0, ends: 0, bars: [] };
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
      choose(border === extreme.border && !this.#isZoomed() ? extreme.value : new Date(timeAt(this.#extent, border)).toISOString());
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

  #isZoomed() {
    return this.#extent.begins !== this.#extent.oldest || this.#extent.ends !== this.#extent.newest;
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

/** A histogram of writes over time. A click selects the end of a bar, and a drag selects its bars and zooms in on them. */
export class Writes {
  #bars = element("div", { class: "write-bars", "aria-hidden": "true" });
  #span = aside();
  /** @type {Extent | null} */
  #extent = null;
  /** The bar at which a drag began. @type {number | null} */
  #anchor = null;

  /** @param {(time: string) => void} choose */
  constructor(choose) {
    const select = (/** @type {string} */ since, /** @type {string | null} */ at, /** @type {string | null} */ zoom) =>
      go({ since, at, zoom, before: null, old: null, new: null }, { again: true });
    this.#bars.addEventListener("pointerdown", (event) => {
      if (event.button === 0) {
        this.#anchor = this.#barAt(event);
        this.#bars.setPointerCapture(event.pointerId);
      }
    });
    this.#bars.addEventListener("pointermove", (event) => this.#anchor !== null && this.#mark(this.#dragged(event), "dragged"));
    this.#bars.addEventListener("pointerup", (event) => {
      const extent = this.#extent;
      if (extent && this.#anchor !== null) {
        const [since, at] = this.#dragged(event).map((border) => new Date(timeAt(extent, border)).toISOString());
        if (this.#anchor === this.#barAt(event)) {
          choose(at);
        } else {
          select(since, at, `${since},${at}`);
        }
      }
    });
    this.#bars.addEventListener("lostpointercapture", () => {
      this.#anchor = null;
      this.#mark([0, 0], "dragged");
    });
    const recent = Object.entries(RECENT).map(([text, since]) => button(text, () => select(since, null, `${since},now`)));
    const ranges = buttons(recent, button("All", () => select("0", null, null)));
    this.element = element("div", { class: "moment writes" }, element("div", {}, "Writes"), this.#bars, element("div", { class: "span" }, ranges, this.#span));
  }

  /** @param {Extent} extent @param {[number, number]} marked The times between which the bars are marked. */
  show(extent, marked) {
    if (this.#anchor !== null) {
      return;
    }
    this.#extent = extent;
    const most = Math.max(1, ...extent.bars);
    const seconds = count(Number(((extent.ends - extent.begins) / extent.bars.length / 1000).toPrecision(3)));
    const bars = extent.bars.map((writes, at) => {
      const inside = element("div");
      inside.style.height = writes ? `max(2px, ${(100 * writes) / most}%)` : "0";
      return element("div", { title: `${count(writes)} writes in the ${seconds} s from ${new Date(timeAt(extent, at)).toLocaleString("sv")} on. Drag to zoom.` }, inside);
    });
    fill(this.#bars, bars);
    this.#mark(marked.map((ms) => borderAt(extent, ms)), "in");
    const zone = Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";
    const missing = extent.first > 1 && `; writes before revision ${count(extent.first)} are incomplete`;
    fill(this.#span, time(new Date(extent.begins)), " to ", time(new Date(extent.ends)), `; times are in ${zone}`, missing);
  }

  /** @param {number[]} borders @param {string} name */
  #mark([from, to], name) {
    [...this.#bars.children].forEach((bar, at) => bar.classList.toggle(name, at >= from && at < to));
  }

  /** @param {PointerEvent} event */
  #barAt(event) {
    const { left, width } = this.#bars.getBoundingClientRect();
    return Math.min(Math.max(Math.floor(((event.clientX - left) * BARS) / width), 0), BARS - 1);
  }

  /** The borders of the bars that a drag covers. @param {PointerEvent} event */
  #dragged(event) {
    const ends = [this.#anchor ?? 0, this.#barAt(event)];
    return [Math.min(...ends), Math.max(...ends) + 1];
  }
}
