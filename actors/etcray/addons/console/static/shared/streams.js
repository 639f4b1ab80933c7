/**
 * Streamed responses with one JSON object per line.
 */
import { CallError, isRefusal } from "./gateway.js";

const AGAIN_MS = 1000;
/** A followed stream has a line every second, or after 4 s if the supervisor does not answer. */
const SILENCE_MS_MAX = 8000;

/** @param {Response} response @returns {AsyncGenerator<any, void>} */
export async function* linesOf(response) {
  let rest = "";
  const body = /** @type {ReadableStream<Uint8Array<ArrayBuffer>>} */ (response.body);
  for await (const piece of body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + piece).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      yield JSON.parse(line);
    }
  }
}

/**
 * Read a stream until the signal is aborted. Reconnects if it ends or falls silent, and pauses while the page is hidden.
 * @param {(signal: AbortSignal) => Promise<Response>} ask Opens the stream, and waits while the gateway is unavailable.
 * @param {(line: any) => void} received
 * @param {() => void} lost Called before each reconnection: the last line is no longer current.
 * @param {(error: unknown) => void} refused Called with an error response.
 * @param {AbortSignal} signal
 */
export async function followLines(ask, received, lost, refused, signal) {
  while (!signal.aborted) {
    await untilVisible(signal);
    const hidden = new AbortController();
    const hide = () => document.hidden && hidden.abort();
    document.addEventListener("visibilitychange", hide);
    const silent = new AbortController();
    const expectLine = () => setTimeout(() => silent.abort(), SILENCE_MS_MAX);
    let timer = expectLine();
    try {
      const response = await ask(AbortSignal.any([signal, hidden.signal, silent.signal]));
      for await (const line of linesOf(response)) {
        clearTimeout(timer);
        timer = expectLine();
        received(line);
      }
    } catch (error) {
      if (error instanceof CallError && (!silent.signal.aborted || isRefusal(error))) {
        refused(error);
        return;
      } // otherwise the page was hidden, or the connection broke
    } finally {
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", hide);
    }
    if (!signal.aborted && !hidden.signal.aborted) {
      lost();
    }
    await new Promise((resolve) => setTimeout(resolve, hidden.signal.aborted ? 0 : AGAIN_MS));
  }
}

/** @param {AbortSignal} signal @returns {Promise<void>} */
function untilVisible(signal) {
  return new Promise((resolve) => {
    const look = () => (!document.hidden || signal.aborted) && resolve();
    document.addEventListener("visibilitychange", look, { signal });
    signal.addEventListener("abort", () => resolve());
    look();
  });
}
