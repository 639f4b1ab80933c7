/**
 * The latency of each stage of a request.
 */
import { count, duration } from "../../shared/format.js";
import { liveTable } from "../../shared/live_table.js";

/** @import { Latency } from "./overview.js" */

/** @type {Record<string, (what: string) => string>} */
const STAGES = {
  call: (what) => `${what}, end to end at this gateway`,
  log: (what) => `log write with fsync on ${what}`,
  peer: (what) => `round trip from the leader to ${what}`,
  tables: (what) => `background table flush on ${what}`,
};

/** @type {Column<Latency>[]} */
const COLUMNS = [
  { name: "Stage", text: ({ stage, what }) => STAGES[stage](what) },
  { name: "Median", isNumber: true, text: ({ times, median_ms }) => (times ? duration(median_ms / 1000) : "–") },
  {
    name: "99 %",
    title: "99th percentile",
    isNumber: true,
    text: ({ times, p99_ms }) => (times ? duration(p99_ms / 1000) : "–"),
  },
  { name: "Times", isNumber: true, text: ({ times }) => count(times) },
];

export function makeLatency() {
  const { table, update } = liveTable("Latency", COLUMNS, ({ stage, what }) => `${stage} ${what}`);
  /** A row stays once it has appeared. @type {Map<string, Latency>} */
  const known = new Map();
  return {
    table,
    /** @param {Overview} overview */
    update: ({ latency, members }) => {
      for (const [key, one] of known) {
        const isThere = members.some(({ name, is_leader }) => name === one.what && !(one.stage === "peer" && is_leader));
        const isGone = one.stage !== "call" && !isThere;
        if (isGone) {
          known.delete(key);
        } else {
          known.set(key, { ...one, times: 0 });
        }
      }
      for (const one of latency) {
        known.set(`${one.stage} ${one.what}`, one);
      }
      const order = Object.keys(STAGES);
      const rank = (/** @type {Latency} */ { stage, what }) => order.indexOf(stage) + (stage === "call" ? "" : what);
      update([...known.values()].toSorted((one, other) => rank(one).localeCompare(rank(other))));
    },
  };
}
