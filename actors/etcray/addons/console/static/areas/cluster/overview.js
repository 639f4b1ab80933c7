/**
 * The displayed fields of `GET /cluster`. They are explained in `etcray/protocol/status.py`.
 *
 * @typedef {{ name: string, phase: string, explanation: string, restarts: number, silent_seconds: number, node: string,
 *   ray_node: string }} Actor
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
 * @typedef {Actor & { revision: number, first_revision: number, lag_revisions: number,
 *   note: string, rows: number, size_bytes: number, building: string }} HistoryActor
 */
/** @typedef {{ stage: string, what: string, times: number, median_ms: number, p99_ms: number }} Latency */
/** @typedef {{ time: string, actor: string, event: string } & Record<string, string | number>} LogEvent */
/**
 * @typedef {{ name: string, severity: "critical" | "warning" | "info", host: string, since_ms: number, message: string,
 *   advice: string }} Condition
 */
/**
 * `causes` has the worst first. `events` is null if this user may not read them.
 *
 * @typedef {{ time: string, problem: string, name: string, ready: boolean, healthy: boolean, state: string,
 *   causes: Condition[], membership: string, seconds: number, writes_per_second: number, reads_per_second: number,
 *   connections: number, watchers: number, waiting_requests: number, members: Member[], gateways: Gateway[],
 *   history: HistoryActor | null, history_standbys: HistoryActor[], supervisor: Pick<Actor, "node" | "ray_node">,
 *   latency: Latency[], events: LogEvent[] | null }} Overview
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
