/**
 * Calls to this gateway's routes: etcd's JSON API under /v3/, and SQL.
 *
 * A call with a signal is a read: while the gateway is unavailable, it is retried until the signal is aborted.
 * A write has no signal. It is sent once, and its caller gets the outcome.
 */
import { CallError, errorOf, root } from "./gateway.js";
import { logIn, token } from "./session.js";
import { trouble, waitingFor } from "./trouble.js";

/**
 * One call of etcd's API: `call("kv/range", { key })`. Bytes are base64, 64-bit integers are strings, and fields with
 * their default value are omitted from the response.
 * @param {string} path
 * @param {object} [request]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(path, request = {}, signal) {
  const response = await post(`v3/${path}`, JSON.stringify(request), { signal, isRepeated: Boolean(signal) });
  return response.json();
}

/**
 * @typedef {object} SqlAnswer
 * @property {{ name: string, type: string }[]} columns
 * @property {any[][]} rows Integers too large for a JavaScript number are strings, and BLOBs are base64.
 * @property {number} revision
 * @property {string} warning
 * @property {number} row_count
 * @property {number} elapsed_ms
 */

/**
 * @param {string} query
 * @param {any[] | Record<string, any>} [parameters] For `?`, or for names such as `$key`. Bytes are `{ base64: … }`.
 * @param {{ signal?: AbortSignal, stale?: boolean, showsSecrets?: boolean, rows_max?: number, timeout_ms?: number, repeatMs?: number }} [options]
 *   `stale`: do not wait for the newest revision. `repeatMs`: as for `post`.
 *   `showsSecrets`: do not mask Kubernetes Secrets.
 * @returns {Promise<SqlAnswer>}
 */
export async function sql(query, parameters = [], { signal, repeatMs, showsSecrets = false, ...options } = {}) {
  const time_zone = Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";
  const body = JSON.stringify({ query, parameters, time_zone, ...options });
  const response = await post(sqlPath(showsSecrets), body, { signal, isRepeated: Boolean(signal), repeatMs });
  return response.json();
}

/** @param {boolean} showsSecrets */
export function sqlPath(showsSecrets) {
  return showsSecrets ? "sql?show_secrets=true" : "sql";
}

const AGAIN_MS = 500;
const AGAIN_MS_MAX = 5000;
/** Statuses that mean that the gateway is unreachable or temporarily unavailable. */
const PASSING = new Set([0, 502, 503, 504]);

/**
 * A POST to any route, or a GET if there is no body, with the user's token. Prompts for a login if one is needed.
 * Throws `CallError`.
 * @param {string} path
 * @param {BodyInit | null} body
 * @param {{ signal?: AbortSignal, headers?: Record<string, string>, isRepeated?: boolean, repeatMs?: number }} [options]
 *   `repeatMs`: a failure that comes later than this after the first attempt is final.
 * @returns {Promise<Response>}
 */
export async function post(path, body, { signal, headers = {}, isRepeated = false, repeatMs = Infinity } = {}) {
  const began = Date.now();
  for (let wait = AGAIN_MS; ; wait = Math.min(wait * 2, AGAIN_MS_MAX)) {
    const used = token();
    const answer = await send(path, body, headers, used, signal);
    if (answer instanceof Response) {
      trouble("calls", "");
      return answer;
    }
    if (needsLogin(answer)) {
      await logIn(used, signal);
    } else if (isRepeated && PASSING.has(answer.status) && Date.now() - began < repeatMs) {
      trouble("calls", waitingFor(answer.message));
      await new Promise((resolve) => setTimeout(resolve, wait));
      if (signal?.aborted) {
        trouble("calls", "");
        throw signal.reason;
      }
    } else {
      trouble("calls", "");
      throw answer;
    }
  }
}

/**
 * One attempt: returns the response, or the error.
 * @param {string} path
 * @param {BodyInit | null} body
 * @param {Record<string, string>} headers
 * @param {string | null} authorization
 * @param {AbortSignal} [signal]
 */
async function send(path, body, headers, authorization, signal) {
  const fields = new Headers({ "content-type": "application/json", ...headers });
  if (authorization !== null) {
    fields.set("authorization", authorization);
  }
  try {
    const method = body === null ? "GET" : "POST";
    const response = await fetch(new URL(path, root), { method, body, signal, headers: fields });
    return response.ok ? response : await errorOf(response);
  } catch (error) {
    if (signal?.aborted) {
      throw error;
    }
    return new CallError("the gateway cannot be reached", 0);
  }
}

/** Whether the error means that the user has to log in. @param {CallError} error */
function needsLogin(error) {
  return /^(user name is empty|invalid auth token|revision of auth store is old)/.test(error.message);
}

/** Whether the call was aborted because the user left, so that no error is shown. @param {unknown} error */
export function isAbort(error) {
  return error instanceof DOMException && error.name === "AbortError";
}
