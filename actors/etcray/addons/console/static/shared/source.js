/**
 * Whether this cluster is a read-only copy of another one (`etcray up --follow`), and how far behind that source it is.
 */
import { byId, element, fill } from "./dom.js";
import { duration, several } from "./format.js";
import { root } from "./gateway.js";
import { ANSWER_MS_MAX } from "./heartbeat.js";
import { token } from "./session.js";

/** @typedef {{ endpoints: string, state: string, lag_seconds: number, lag_revisions: number, is_late: boolean, problem: string }} Follow */

const ASK_MS = 3000;

/** Null until the gateway has answered. @type {boolean | null} */
let known = null;

/** False if that cannot be found out. A copy refuses writes anyway. */
export async function isCopy() {
  if (known === null) {
    await ask();
  }
  return known ?? false;
}

/** Keep the header's line about the source up to date. Any other cluster is asked only once. */
export async function showSource() {
  while (known !== false) {
    if (!document.hidden) {
      await ask();
    }
    await new Promise((resolve) => setTimeout(resolve, ASK_MS));
  }
}

/** It leaves the login and the report of an outage to the calls of the area. */
async function ask() {
  const authorization = token();
  const signal = AbortSignal.timeout(ANSWER_MS_MAX);
  const answer = await fetch(new URL("cluster/source", root), { signal, headers: authorization === null ? {} : { authorization } })
    .then((response) => (response.ok ? response.json() : null))
    .catch(() => null);
  known = answer?.is_copy ?? known;
  if (known) {
    show(answer?.follow ?? null);
  }
}

/** @param {Follow | null} follow */
function show(follow) {
  const place = byId("source");
  const isCurrent = follow?.state === "following" && !follow.is_late;
  place.hidden = false;
  place.className = isCurrent ? "quiet" : "notice warn";
  if (follow === null) {
    fill(place, "Read-only copy; its lag is unknown");
    return;
  }
  const lag = `${duration(Math.max(0.1, Math.round(follow.lag_seconds * 10) / 10))} behind`;
  const details = [`, ${several(follow.lag_revisions, "revision")}; ${follow.state}`, follow.problem && `: ${follow.problem}`];
  fill(place, "Read-only copy of ", element("code", {}, follow.endpoints), `, ${lag}`, !isCurrent && details);
}
