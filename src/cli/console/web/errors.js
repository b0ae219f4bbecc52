// Turns errors into a cause and a remedy.

/** @typedef {{message?: string, status?: number, code?: string, applied?: string}} Details */

export const UNKNOWN_OUTCOME =
  "The outcome is unknown: this write may or may not have been applied. Check before you repeat it.";

/** @param {unknown} error @returns {Details} */
export const details = (error) => (error instanceof Error ? error : { message: String(error) });

/** These say that the cluster could not be used, and nothing about the request. */
export const OUTAGE_ERRORS = ["connection", "no_leader", "timeout", "unexpected_response", "unreachable"];

export const KEY_ERRORS = ["unauthorized", "forbidden"];

/** @param {unknown} error */
export const needsKey = (error) => KEY_ERRORS.includes(details(error).code ?? "");

/** @type {Record<string, string>} */
const ESCAPES = { n: "\n", r: "\r", t: "\t" };

/** The bytes of a token's prefix if the error is that a key lies outside it, or else none. @param {unknown} error */
export function coveredPrefix(error) {
  const [, escaped = ""] = /covers only keys that begin with `(.*)`/.exec(details(error).message ?? "") ?? [];
  return escaped.replace(/\\(?:x(..)|(.))/g, (_, digits, letter) =>
    digits ? String.fromCharCode(parseInt(digits, 16)) : (ESCAPES[letter] ?? letter),
  );
}

/** @param {unknown} error */
export function isDeniedByProxy(error) {
  const { code, status } = details(error);
  return code === "unexpected_response" && (status === 401 || status === 403);
}

/** @param {unknown} error */
export const isUnknownOutcome = (error) => details(error).applied === "unknown";

/** Resolves to null if the API does not find the thing. @template T @param {Promise<T>} request */
export const orMissing = (request) =>
  request.catch((error) => {
    if (details(error).status === 404 && details(error).code !== "bucket_not_found") return null;
    throw error;
  });

/** @param {string} text */
const sentence = (text) => text.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, ".");

/** @param {unknown} error */
export function explain(error) {
  const { message = "", code, status } = details(error);
  if (isUnknownOutcome(error)) return UNKNOWN_OUTCOME;
  if (code === "console_token") {
    return "This tab has no valid token, as after a restart. Open the address that `kvdb console` printed.";
  }
  if (code === "unreachable") return "No node responds. Check that the cluster is running, and the console's `--url`.";
  if (code === "timeout") return "No response in time. Check the cluster, and the network to it.";
  if (code === "connection") return "No response from the console. Check that `kvdb console` is still running.";
  if (isDeniedByProxy(error)) return "A proxy denies this request. Start the console with a node's own `--url`.";
  // The client's message would name the relay.
  if (code === "unexpected_response") {
    return `Status ${status} did not come from a node. Check the console's \`--url\`, and any proxy.`;
  }
  if (needsKey(error)) return `${sentence(message)} ${coveredPrefix(error) ? "Use that prefix" : "Use another key"}.`;
  return code ? sentence(message) : message;
}

/**
 * Fails if a thing is no longer as the page has shown it. This is for writes that take no condition, so it leaves the
 * moment between its read and the write.
 * @template T
 * @param {string} noun
 * @param {T} seen
 * @param {T | undefined} current
 */
export function requireUnchanged(noun, seen, current) {
  if (JSON.stringify(seen) === JSON.stringify(current)) return;
  const cause = current === undefined ? "is gone" : "has changed since you saw it";
  throw new Error(`Nothing was done, because the ${noun} ${cause}.`);
}
