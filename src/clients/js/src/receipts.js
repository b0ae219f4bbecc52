// Notices scripts that were given the receipt of a running job, so that a worker does not acknowledge a refused one.
// The jobs are those of all clients, because a handler may call its script with another.
import { toText } from "./encoding.js";
import { KvdbError } from "./errors.js";

/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */

/** What became of the last script call with a job's receipt. */
export class Outcome {
  /** @type {KvdbError | undefined} */
  refusal;

  /** @param {string} receipt */
  constructor(receipt) {
    this.receipt = receipt;
    // The job's ID may be escaped in a request. The rest is unique too, and has only digits and dashes.
    this.stamp = receipt.slice(receipt.lastIndexOf(".") + 1);
  }
}

/** @type {Set<Outcome>} */
export const RUNNING = new Set();

/**
 * Returns the jobs whose receipts are in a request. They count as refused until `endScript` says otherwise.
 * @param {unknown[]} parts
 */
export function beginScript(parts) {
  if (RUNNING.size === 0) return [];
  const texts = parts.map((part) => (part instanceof Uint8Array ? toText(part) : String(part)));
  const outcomes = [...RUNNING].filter(({ stamp }) => texts.some((text) => text.includes(stamp)));
  for (const outcome of outcomes) {
    outcome.refusal = new KvdbError("aborted", "the handler did not wait for the script that has the job's receipt");
  }
  return outcomes;
}

/**
 * @param {Outcome[]} outcomes
 * @param {KvdbResponse | KvdbError} result
 */
export function endScript(outcomes, result) {
  for (const outcome of outcomes) outcome.refusal = refusalOf(result);
}

/**
 * The handler has decided about its job itself.
 * @param {string} receipt
 */
export function noteSettled(receipt) {
  for (const outcome of RUNNING) if (outcome.receipt === receipt) outcome.refusal = undefined;
}

/**
 * Returns undefined if the call was applied.
 * @param {KvdbResponse | KvdbError} result
 */
export function refusalOf(result) {
  const { status, applied } = result;
  if (applied === "yes") return undefined;
  if (result instanceof KvdbError) return result;
  const message = result.text().slice(0, 1000) || `status ${status}`;
  return new KvdbError("http_error", message, { status, applied, response: result });
}
