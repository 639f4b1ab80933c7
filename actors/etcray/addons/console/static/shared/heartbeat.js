/**
 * Whether the gateway answers. A frozen gateway keeps its connections open, so its watches only look idle.
 */
import { root } from "./gateway.js";
import { trouble, waitingFor } from "./trouble.js";

const ASK_MS = 2000;
/** How long a gateway may take for an answer that needs no work. */
export const ANSWER_MS_MAX = 5000;

let isAnswering = true;

/** Whether the last heartbeat failed, so that nothing on the page is known to be current. */
export function isSilent() {
  return !isAnswering;
}

/** Ask the gateway while the page is visible, and mark the page as out of date while there is no answer. */
export async function showHeartbeat() {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, ASK_MS));
    if (!document.hidden) {
      // A proxy answers for a stopped gateway with a status of 502 or above.
      isAnswering = await fetch(new URL("version", root), { method: "HEAD", cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS_MAX) }).then(
        ({ status }) => status < 502,
        () => false,
      );
      trouble("heartbeat", isAnswering ? "" : waitingFor());
      trouble("page", isAnswering ? "" : "The current state is unknown: this page may be out of date.");
    }
  }
}
