/**
 * Watches over a WebSocket. They pause while the page is hidden.
 */
import { root } from "./gateway.js";
import { token } from "./session.js";
import { trouble, waitingFor } from "./trouble.js";

/**
 * @typedef {object} Change
 * @property {"PUT" | "DELETE"} type
 * @property {{ key: string, value?: string, mod_revision: string, create_revision?: string, version?: string,
 *   lease?: string }} kv
 */

const AGAIN_MS = 500;
const AGAIN_MS_MAX = 5000;

/**
 * Watch a range of keys until the signal is aborted. Reconnects after a lost connection.
 * @param {{ key: string, range_end?: string }} range
 * @param {number} start The first revision of interest.
 * @param {(changes: Change[], revision: number) => void} changed
 * @param {AbortSignal} signal
 * @param {() => void} [missed] Called if changes were compacted before they were received, so that the caller rereads
 *   the range. The watch continues with newer changes.
 */
export function watch(range, start, changed, signal, missed = () => {}) {
  /** @type {WebSocket | null} */
  let socket = null;
  let next = start;
  let wait = AGAIN_MS;
  let timer = 0;

  function connect() {
    clearTimeout(timer);
    if (socket || document.hidden || signal.aborted) {
      return;
    }
    const address = new URL("v3/watch", root);
    address.protocol = address.protocol.replace("http", "ws");
    const used = token();
    const opened = new WebSocket(address, used ? ["Bearer", used] : []);
    socket = opened;
    opened.onopen = () => opened.send(JSON.stringify({ create_request: { ...range, start_revision: next } }));
    opened.onmessage = ({ data }) => socket === opened && received(JSON.parse(data));
    opened.onclose = () => socket === opened && lost();
  }

  /** @param {{ result?: any, error?: { message: string } }} message */
  function received({ result, error }) {
    if (error || !result) {
      return;
    }
    trouble("watches", "");
    wait = AGAIN_MS;
    const revision = Number(result.header?.revision ?? 0);
    if (result.compact_revision) {
      next = 0;
      missed();
      disconnect();
      connect();
    } else if (result.events) {
      next = revision + 1;
      changed(
        result.events.map((/** @type {any} */ event) => ({ ...event, type: event.type ?? "PUT" })),
        revision,
      );
    }
  }

  function lost() {
    socket = null;
    if (!signal.aborted) {
      trouble("watches", waitingFor());
      timer = setTimeout(connect, wait);
      wait = Math.min(wait * 2, AGAIN_MS_MAX);
    }
  }

  function disconnect() {
    clearTimeout(timer);
    const open = socket;
    socket = null;
    open?.close();
  }

  document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()), { signal });
  signal.addEventListener("abort", () => {
    disconnect();
    trouble("watches", "");
  });
  connect();
}

/** @typedef {{ key: string, range_end?: string }} Range */

/**
 * Resolves once something in the ranges has changed; never after the signal was aborted.
 * @param {Range[]} ranges
 * @param {number} revision The last revision that the caller has seen.
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function change(ranges, revision, signal) {
  return new Promise((resolve) => {
    const seen = new AbortController();
    const done = () => {
      seen.abort();
      resolve();
    };
    const until = AbortSignal.any([signal, seen.signal]);
    for (const range of ranges.slice(0, RANGES_MAX)) {
      watch(range, revision + 1, done, until, done);
    }
  });
}

/** A user who may read more ranges than this does not see changes in the others at once. */
const RANGES_MAX = 20;
const PAUSE_MS = 300;
const PAUSE_MS_MAX = 2000;
const SHARE = 5;

/**
 * Call `read` now, and again after each change in the ranges, with pauses that limit the gateway's load.
 * @param {() => Promise<number>} read Returns the revision that it read. An error ends the loop.
 * @param {() => Range[]} ranges
 * @param {AbortSignal} signal
 */
export async function follow(read, ranges, signal) {
  while (!signal.aborted) {
    const began = performance.now();
    const revision = await read();
    const took = performance.now() - began;
    await change(ranges(), revision, signal);
    await new Promise((resolve) => setTimeout(resolve, Math.min(Math.max(PAUSE_MS, took * SHARE), PAUSE_MS_MAX)));
  }
}
