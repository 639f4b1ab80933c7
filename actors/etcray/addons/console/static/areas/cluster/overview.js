/**
 * The displayed fields of `GET /cluster`. They are explained in `etcray/protocol/status.py`.
 *
 * @typedef {object} Actor
 * @property {string} name
 * @property {string} phase
 * @property {string} explanation
 * @property {number} restarts
 * @property {number} silent_seconds
 * @property {number} process_id
 * @property {string} node
 * @property {string} ray_node
 */
/**
 * @typedef {Actor & { id: string, role: string, is_leader: boolean, learner: boolean, revision: number, lag: number,
 *   size_bytes: number } & Partial<Measured>} Member
 */
/**
 * Absent for a member that does not answer. `cpu_share` is a fraction of one core.
 *
 * @typedef {{ size_in_use_bytes: number, quota_bytes: number, free_bytes: number, memory_bytes: number, cpu_share: number,
 *   reads_per_second: number }} Measured
 */
/** @typedef {Actor & { endpoint: string, is_this: boolean }} Gateway */
/**
 * @typedef {Actor & { revision: number, first_revision: number, lag_revisions: number, is_following: boolean,
 *   note: string, rows: number, size_bytes: number, directory: string, building: string }} HistoryActor
 */
/** @typedef {{ stage: string, what: string, times: number, median_ms: number, p99_ms: number }} Latency */
/** @typedef {{ time: string, actor: string, event: string } & Record<string, string | number>} LogEvent */
/**
 * @typedef {{ name: string, severity: "critical" | "warning" | "info", host: string, since_ms: number, message: string,
 *   advice: string }} Condition
 */
/**
 * @typedef {object} Overview
 * @property {string} time
 * @property {string} problem
 * @property {string} name
 * @property {boolean} ready
 * @property {boolean} healthy
 * @property {string} state
 * @property {Condition[]} causes The worst first.
 * @property {string} membership The current membership step.
 * @property {string} next_name
 * @property {number} seconds
 * @property {number} writes_per_second
 * @property {number} reads_per_second
 * @property {number} connections
 * @property {number} watchers
 * @property {number} waiting_requests
 * @property {Member[]} members
 * @property {Gateway[]} gateways
 * @property {HistoryActor | null} history
 * @property {HistoryActor[]} history_standbys
 * @property {{ process_id: number, node: string, ray_node: string }} supervisor
 * @property {Latency[]} latency
 * @property {LogEvent[] | null} events Null if this user may not read them.
 */

/** Seconds without an answer after which an actor is shown as silent. */
const SILENT_SECONDS = 5;

/** An actor's state, in a word or two. @param {Actor} actor */
export function stateOf({ phase, silent_seconds, explanation }) {
  if (phase === "serving") {
    return silent_seconds >= SILENT_SECONDS ? `unknown: no answer for ${Math.round(silent_seconds)} s` : "serving";
  }
  return explanation ? `${phase}: ${explanation}` : phase;
}
