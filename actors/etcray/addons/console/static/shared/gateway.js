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
