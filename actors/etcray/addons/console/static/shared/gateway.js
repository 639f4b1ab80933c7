/**
 * The gateway's base URL, and its errors.
 */

/** Relative to this module, so that it also works behind a proxy with a path prefix. */
export const root = new URL("../../", import.meta.url);

/** An error response, or no response (status 0). */
export class CallError extends Error {
  /** @param {string} message @param {number} status @param {number | string} [code] */
  constructor(message, status, code = 0) {
    super(message);
    this.status = status;
    /** The gRPC status number under /v3/, or the error name from /sql. */
    this.code = code;
  }
}

/** A write got no definite answer, so it may or may not have happened. */
export class UnknownOutcomeError extends Error {}

/** Whether a failed request is known to have changed nothing. @param {unknown} error */
export function isRefusal(error) {
  return error instanceof CallError && error.status >= 400 && error.status < 500 && ![408, 499].includes(error.status);
}

/** @param {Response} response */
export async function errorOf(response) {
  const text = await response.text();
  try {
    const fields = JSON.parse(text);
    const { message, code } = typeof fields.error === "object" ? fields.error : fields;
    return new CallError(String(message).replace(/^etcdserver: /, ""), response.status, code);
  } catch {
    return new CallError(text.trim() || `status ${response.status}`, response.status);
  }
}
