/**
 * Leases, with their remaining time and their keys.
 */
import { nameOf, toParameter } from "../../shared/bytes.js";
import { call } from "../../shared/calls.js";
import { backLink, showError } from "../../shared/components.js";
import { addressOf, aside, element, fill, remark, tableHead } from "../../shared/dom.js";
import { count, duration } from "../../shared/format.js";
import { isSilent } from "../../shared/heartbeat.js";
import { isCopy } from "../../shared/source.js";

const LEASES_MAX = 100;
const KEYS_MAX = 20;
const ASK_MS = 5000;

/**
 * A countdown of a lease's remaining seconds. A renewal changes no key, so a watch cannot see it and the lease is
 * polled.
 * @param {string} id
 * @param {AbortSignal} signal
 */
export function remainingOf(id, signal) {
  const place = element("span", {}, "…");
  let ends = 0;
  let granted = 0;
  let hasEnded = false;
  let isAsking = false;
  const ask = async () => {
    if (document.hidden) {
      return;
    }
    if (await isCopy()) {
      place.textContent = "it ends when it does at the source";
      return;
    }
    const { TTL = "0", grantedTTL = "0" } = await call("lease/timetolive", { ID: id }, signal);
    ends = Date.now() + Number(TTL) * 1000;
    granted = Number(grantedTTL);
    hasEnded = Number(TTL) < 0;
    show();
  };
  const show = () => {
    if (!ends) {
      return;
    }
    const left = Math.max(0, Math.round((ends - Date.now()) / 1000));
    const whole = granted ? ` of ${duration(granted)}` : ""; // a deadline has none
    if (hasEnded) {
      place.textContent = "ended";
    } else if (isSilent()) {
      place.textContent = "time left unknown";
    } else {
      place.textContent = left ? `${duration(left)} left${whole}` : `ending${granted ? ", unless it was renewed" : ""}`;
    }
  };
  const quietly = async () => {
    if (!isAsking) {
      isAsking = true;
      await ask().catch(() => {});
      isAsking = false;
    }
  };
  quietly();
  const timers = [setInterval(show, 1000), setInterval(quietly, ASK_MS)];
  signal.addEventListener("abort", () => timers.forEach(clearInterval));
  return place;
}

/** @param {HTMLElement} place @param {AbortSignal} signal */
export async function showLeases(place, signal) {
  const content = element("div", { class: "content" }, "…");
  fill(place, backLink(), element("h2", {}, "Leases"), content);
  try {
    const { leases = [] } = await call("lease/leases", {}, signal);
    const rows = await Promise.all(
      leases.slice(0, LEASES_MAX).map((/** @type {{ ID: string }} */ { ID }) => rowOf(ID, signal)),
    );
    fill(
      content,
      remark("When a lease ends, its keys are deleted."),
      leases.length
        ? element("table", {}, tableHead(["Lease", "Its keys", "Time"]), element("tbody", {}, rows))
        : remark("There are no leases."),
      leases.length > LEASES_MAX && remark(`${count(leases.length - LEASES_MAX)} more leases`),
    );
  } catch (error) {
    if (!signal.aborted) {
      fill(content, showError(error));
    }
  }
}

/** @param {string} id @param {AbortSignal} signal */
async function rowOf(id, signal) {
  const { keys = [] } = await call("lease/timetolive", { ID: id, keys: true }, signal);
  const links = keys
    .slice(0, KEYS_MAX)
    .map((/** @type {string} */ key) =>
      element("div", {}, element("a", { href: addressOf("keys", { key: toParameter(key) }) }, nameOf(key))),
    );
  const more = keys.length > KEYS_MAX && aside(`${count(keys.length - KEYS_MAX)} more`);
  return element(
    "tr",
    {},
    element("td", { class: "mono" }, BigInt(id).toString(16)),
    element("td", {}, links.length ? links : "none", more),
    element("td", {}, remainingOf(id, signal)),
  );
}
