import { Call } from "./call.js";
import { decodeField, parseWire, randomId, toBytes, toLatin1 } from "./encoding.js";
import { Failure, KvdbError, rejection } from "./errors.js";
import { decodeResult, decodeTransaction, encodeOperation, onlyReads } from "./operations.js";
import { checkLine } from "./options.js";
import { toFields } from "./params.js";
import { beginScript, endScript } from "./receipts.js";
import { shareEventLoop } from "./time.js";
import { KvdbResponse } from "./values.js";

/** @typedef {import("./errors.js").Applied} Applied */
/** @typedef {import("./encoding.js").Json} Json */
/** @typedef {import("./operations.js").Operation} Operation */
/** @typedef {import("./operations.js").Result} Result */
/** @typedef {import("./params.js").Params} Params */
/** @typedef {{run: string, params?: Params, body?: import("./encoding.js").Value}} Run */
/** @typedef {(Operation | {txn: readonly Operation[]} | Run) & {idempotencyKey?: string}} BatchLine */

/**
 * @typedef {object} BatchResult
 * @property {number} status
 * @property {Applied} applied
 * @property {Result | {revision: number, results: Result[]} | KvdbResponse} [value] As from `txn` or `run`.
 * @property {KvdbError} [error] Replaces `value` if the line failed.
 */

/** @typedef {{line: BatchLine, text: string, outcomes: import("./receipts.js").Outcome[]}} Pending */

const LINES_MAX = 1000;
const CHARACTERS_MAX = 1 << 20;
/** As the last response, these errors guarantee that no later line ran. */
const ENDINGS = ["no_leader", "rate_limited", "bucket_not_found"];

/**
 * Sends the lines in chunks, each after the one before is complete.
 * @param {import("./nodes.js").Nodes} nodes
 * @param {import("./call.js").RequestOptions} request
 * @param {Iterable<BatchLine> | AsyncIterable<BatchLine>} lines
 * @returns {AsyncGenerator<BatchResult, void>}
 */
export async function* batch(nodes, request, lines) {
  let [finished, wrote] = [0, false];
  /** @type {Pending[]} */
  let pending = [];
  try {
    for await (pending of chunks(lines)) {
      for await (const result of sendChunk(nodes, request, pending)) {
        finished++;
        wrote ||= result.applied !== "no";
        yield result;
      }
    }
  } catch (error) {
    if (!(error instanceof KvdbError)) throw error;
    // Every line that was sent gets a result.
    for (const { outcomes } of pending) {
      endScript(outcomes, error);
      yield { status: error.status, applied: error.applied, error };
      await shareEventLoop();
    }
    throw ending(error, finished + 1, wrote);
  }
}

/**
 * Reports the outcome of the whole batch. After a part was applied, neither "no" nor "yes" would be true.
 * @param {KvdbError} error
 * @param {number} line
 * @param {boolean} wrote
 */
function ending({ code, reason, message, status, applied, response, cause }, line, wrote) {
  const text = `the batch ended at line ${line}${wrote ? ", and earlier lines are not undone" : ""}: ${message}`;
  const error = new KvdbError(code, text, { reason, status, response });
  error.applied = wrote ? "unknown" : applied;
  if (cause !== undefined) error.cause = cause;
  return error;
}

/**
 * If a line is invalid or the input throws, the lines before it still form a chunk.
 * @param {Iterable<BatchLine> | AsyncIterable<BatchLine>} lines
 * @returns {AsyncGenerator<Pending[], void>}
 */
async function* chunks(lines) {
  /** @type {Pending[]} */
  let chunk = [];
  let size = 0;
  try {
    for await (const line of lines) {
      checkLine(line);
      const text = encodeLine(line);
      if (chunk.length === LINES_MAX || (chunk.length > 0 && size + text.length > CHARACTERS_MAX)) {
        yield chunk;
        [chunk, size] = [[], 0];
      }
      // A copy, because a generator may reuse its object.
      chunk.push({ line: { ...line }, text, outcomes: "run" in line ? beginScript([text, line.body]) : [] });
      size += text.length;
      await shareEventLoop();
    }
  } catch (cause) {
    if (chunk.length > 0) yield chunk;
    const { code, message } = cause instanceof KvdbError ? cause : { code: "invalid", message: String(cause) };
    throw Object.assign(new KvdbError(code, message), { cause });
  }
  if (chunk.length > 0) yield chunk;
}

/**
 * After a failure, resends from the first line without a result. Lines that already ran are replayed.
 * @param {import("./nodes.js").Nodes} nodes
 * @param {import("./call.js").RequestOptions} request
 * @param {Pending[]} pending
 * @returns {AsyncGenerator<BatchResult, void>}
 */
async function* sendChunk(nodes, request, pending) {
  const headers = { "content-type": "application/jsonl", ...request.headers, "x-kvdb-resumable": "true" };
  const lineKeys = pending.some(({ line }) => line.idempotencyKey !== undefined) ? "supplied" : "generated";
  const call = new Call(nodes, { ...request, method: "POST", headers, idempotencyKey: null }, { lineKeys });
  try {
    while (pending.length > 0) {
      try {
        const exchange = await call.open(toBytes(pending.map(({ text }) => text).join("")));
        yield* readResults(call, exchange.lines(nodes.timeout), pending);
      } catch (failure) {
        if (pending.length > 0) await call.recover(failure);
      }
    }
  } finally {
    call.close();
  }
}

/**
 * Removes each line from `pending` as its result arrives.
 * @param {Call} call
 * @param {AsyncIterable<string>} responses
 * @param {Pending[]} pending
 * @returns {AsyncGenerator<BatchResult, void>}
 */
async function* readResults(call, responses, pending) {
  let stop;
  for await (const text of responses) {
    if (stop) {
      // Later lines ran.
      stop.applied = "unknown";
      break;
    }
    const response = parseWire(text);
    const failure = response.error && rejection(Number(response.status), response.error);
    if (failure && (failure.retry !== "never" || ENDINGS.includes(failure.code))) {
      stop = failure;
      if (pending.length > 1 && !ENDINGS.includes(stop.code)) stop.applied = "unknown";
      continue;
    }
    const result = decodeLine(pending[0].line, response, response.applied === "no" ? call.applied : response.applied);
    const end = result.error ?? result.value;
    if (end instanceof KvdbError || end instanceof KvdbResponse) endScript(pending[0].outcomes, end);
    pending.shift();
    call.progress();
    yield result;
  }
  if (pending.length > 0) throw stop ?? new Failure("connection", "the batch's response ended early: check any proxy");
}

/** @param {BatchLine} line */
function encodeLine({ idempotencyKey, ...line }) {
  const fields = encodeOperation(line);
  if ("txn" in line) fields.txn = line.txn.map(encodeOperation);
  if ("run" in line && line.params) fields.params = encodeParams(line.params);
  const reads = !("run" in line) && onlyReads("txn" in line ? line.txn : [line]);
  return `${JSON.stringify({ ...fields, idempotency_key: idempotencyKey ?? (reads ? undefined : randomId()) })}\n`;
}

/** @param {Params} params */
function encodeParams(params) {
  const encoded = Object.entries(toFields(params)).map(([name, value]) => {
    if (typeof value === "object") throw new KvdbError("invalid", `send \`${name}\` as a string, or in \`body\``);
    return [name, value?.toString()];
  });
  return Object.fromEntries(encoded);
}

/**
 * @param {BatchLine} line
 * @param {Json} response
 * @param {Applied} applied
 * @returns {BatchResult}
 */
function decodeLine(line, response, applied) {
  const status = Number(response.status);
  const body = toBytes(decodeField(response, "body") ?? "");
  if (response.error) {
    const { code, reason, message } = rejection(status, response.error);
    return { status, applied, error: new KvdbError(code, message, { reason, status, applied }) };
  }
  if ("run" in line) {
    const headers = new Headers({ "content-type": "text/plain" });
    for (const [name, value] of Object.entries(response.headers ?? {})) headers.set(name, toLatin1(toBytes(value)));
    if (response.revision) headers.set("x-kvdb-revision", response.revision);
    if (response.replayed) headers.set("idempotency-replayed", "true");
    return { status, applied, value: new KvdbResponse(status, headers, body, applied) };
  }
  if (!response.results) throw new Failure("unexpected_response", `a line has status ${status} and no results`);
  const value = "txn" in line ? decodeTransaction(line.txn, response) : decodeResult(line, response.results[0]);
  return { status, applied, value };
}
