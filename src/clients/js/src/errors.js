/** @typedef {"yes" | "no" | "unknown"} Applied Whether a write took effect. */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */

/** With these, nodes ask for one second because the header cannot say less. A failover takes a fraction of that. */
const FAILOVER = ["no_leader", "outcome_unknown", "behind"];

export class KvdbError extends Error {
  name = "KvdbError";

  /**
   * @param {string} code
   * @param {string} message
   * @param {{reason?: string, status?: number, applied?: Applied, response?: KvdbResponse}} [details]
   */
  constructor(code, message, { reason, status = 0, applied = "no", response } = {}) {
    super(applied === "unknown" ? `${message} (the write may have been applied)` : message);
    /** The server's error code, or one of the client's, such as `timeout`. */
    this.code = code;
    /** @type {string | undefined} Tells the causes of one code apart, such as `ticket_invalid`. */
    this.reason = reason;
    /** The HTTP status, or 0 without a response. */
    this.status = status;
    /** The outcome of all attempts together. */
    this.applied = applied;
    /** The last response, if it had an error status. */
    this.response = response;
    // Not logged with the error: a proxy's error page may quote the request's credentials.
    Object.defineProperty(this, "response", { enumerable: false });
  }
}

/**
 * Returns null for `key_not_found`, and throws any other error.
 * @param {unknown} error
 */
export function nullIfMissing(error) {
  if (error instanceof KvdbError && error.code === "key_not_found") return null;
  throw error;
}

/** The failure of one attempt. Callers never see it. */
export class Failure extends Error {
  /**
   * @param {string} code
   * @param {string} message
   * @param {object} [details]
   * @param {string} [details.reason]
   * @param {number} [details.status]
   * @param {Applied} [details.applied] Default: what the attempt has shown so far.
   * @param {"never" | "elsewhere" | "same-node" | "until-deadline"} [details.retry]
   * @param {number} [details.wait] Minimum milliseconds before a retry.
   * @param {KvdbResponse} [details.response]
   */
  constructor(code, message, { reason, status = 0, applied, retry = "until-deadline", wait = 0, response } = {}) {
    super(message);
    this.code = code;
    this.reason = reason;
    this.status = status;
    this.applied = applied;
    this.retry = retry;
    this.wait = wait;
    this.response = response;
  }
}

/**
 * @typedef {{code: string, reason?: unknown, message: string, retryable: boolean, applied: Applied,
 *   traceback?: string}} ErrorDetail
 */

/**
 * Interprets an error that a node reported.
 * @param {number} status
 * @param {ErrorDetail} detail
 * @param {KvdbResponse} [response]
 */
export function rejection(status, detail, response) {
  const { code, message, retryable, applied, traceback } = detail;
  const reason = typeof detail.reason === "string" ? detail.reason : undefined;
  // A redirect's ticket is lost when the leader restarts.
  const retry = retryable || applied === "unknown" || reason === "ticket_invalid" ? "until-deadline" : "never";
  const asked = retryAfter(response) || (code === "rate_limited" ? 1000 : 0);
  const wait = FAILOVER.includes(code) && asked <= 1000 ? 0 : asked;
  const text = traceback ? `${message}\n${traceback}` : message;
  return new Failure(code, text, { reason, status, applied, retry, wait, response });
}

/**
 * In milliseconds. Ignores a date, whose meaning would depend on the local clock.
 * @param {KvdbResponse} [response]
 */
function retryAfter(response) {
  const text = response?.headers.get("retry-after") ?? "";
  return /^\d+(\.\d+)?$/.test(text) ? 1000 * Number(text) : 0;
}

/**
 * Interprets a response that is no success.
 * @param {KvdbResponse} response
 * @param {string} origin
 */
export function failureOf(response, origin) {
  const { status, headers } = response;
  const applied = headers.get("x-kvdb-applied");
  const detail = errorDetail(response);
  if (detail) return rejection(status, detail, response);
  if (applied) {
    // A script's own status, or an error in a format that the caller asked for.
    const retry = applied === "unknown" ? "until-deadline" : "never";
    return new Failure("http_error", response.text().slice(0, 1000) || `status ${status}`, { status, retry, response });
  }
  const transient = status < 300 || status >= 500 || status === 408 || status === 429;
  const message = `${origin} returned status ${status} without a KVdb response: check the URL and any proxy`;
  const wait = retryAfter(response);
  return new Failure("unexpected_response", message, {
    status,
    retry: transient ? "until-deadline" : "never",
    wait,
    response,
  });
}

/**
 * Returns the error in a response, if a node wrote it.
 * @param {KvdbResponse} response
 * @returns {ErrorDetail | undefined}
 */
export function errorDetail(response) {
  if (response.status < 400 || response.headers.get("x-kvdb-applied") === "yes") return undefined;
  try {
    const { error } = response.json();
    const complete = [error.code, error.message, error.applied].every((field) => typeof field === "string");
    return complete && typeof error.retryable === "boolean" ? error : undefined;
  } catch {
    return undefined;
  }
}
