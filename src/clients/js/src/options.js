// The names that each method and operation accepts. Ignoring a misspelt condition would lose an update.
import { KvdbError } from "./errors.js";

const READ = ["consistency", "minRevision", "signal"];
const WRITE = ["idempotencyKey", "signal"];
const RANGE = ["prefix", "start", "end", "reverse", "limit", "pageSize", ...READ];
const ORDER = ["start", "end", "reverse", ...READ];
const LIVE = ["headers", "idle", "transport", "latest", "deadline", "onState", "renewKey", "signal"];
/** An unset environment variable must not open a bucket. */
const ACCESS_KEYS = ["secretKey", "writeKey", "readKey"];
const POLICY_FLAGS = ["strict", "openReads", "openWrites"];

const OPTIONS = {
  Client: ["urls", "key", "headers", "fetch", "timeout", "deadline"],
  bucket: ["key"],
  createBucket: ["key", ...WRITE],
  policy: ["id", ...ACCESS_KEYS, "signingKey", "defaultTtl", "maxKeys", "maxBytes", "email", ...POLICY_FLAGS],
  request: ["method", "path", "query", "headers", "body", "key", ...WRITE],
  get: READ,
  set: ["ttl", "type", "ifVersion", "ifAbsent", "ifPresent", ...WRITE],
  incr: ["ttl", "initialTtl", "ifVersion", "ifAbsent", "ifPresent", ...WRITE],
  expire: WRITE,
  delete: ["ifVersion", ...WRITE],
  list: RANGE,
  keys: RANGE,
  txn: WRITE,
  run: ["body", "headers", "check", "idempotencyKey", ...READ],
  batch: ["signal"],
  watch: ["prefix", "since", "snapshot", "idle", "signal"],
  createToken: ["prefix", "ttl", "signal"],
  listTokens: ["signal"],
  revokeToken: WRITE,
  live: LIVE,
  "client.live": ["query", "key", ...LIVE],
  "index.list": ["partial", "limit", "pageSize", ...ORDER],
  "index.keys": ["partial", "limit", "pageSize", ...ORDER],
  "index.page": ["partial", "limit", "skip", "cursor", ...ORDER],
  "index.get": READ,
  "index.count": ["partial", "start", "end", ...READ],
  "index.rank": ORDER,
  lock: ["ttl", "wait", "value", "unattended", "signal"],
  register: ["ttl", "type", "signal"],
  holder: ["signal"],
  watchHolder: ["deadline", "signal"],
  rateLimit: ["limit", "per", "cost", ...WRITE],
  resetLimit: ["per", ...WRITE],
  "queue.push": ["id", "delay", "attempts", "backoff", ...WRITE],
  "queue.cancel": WRITE,
  "queue.counts": ["signal"],
  "queue.deadLetters": ["signal"],
  "queue.redrive": WRITE,
  "queue.redriveAll": ["signal"],
  "queue.take": ["ttl", "wait", "unattended", "signal"],
  "queue.jobs": ["ttl", "unattended", "signal"],
  "queue.work": ["concurrency", "ttl", "backoff", "maxTime", "onError", "signal"],
  "queue.ack": ["signal"],
  "queue.extend": ["ttl", "signal"],
  "queue.nack": ["delay", "error", "signal"],
  "queue.defer": ["delay", "signal"],
};

/** @type {Record<string, string[]>} */
const OPERATIONS = {
  get: [],
  set: ["value", "ttl", "expiresAt", "type"],
  incr: ["by", "ttl", "initialTtl"],
  expire: ["ttl", "expiresAt"],
  delete: [],
  check: ["version"],
};
/** @type {Record<string, string[]>} */
const LINES = { ...OPERATIONS, txn: [], run: ["params", "body"] };

const NO_VERSION = "entries from `list` have no version, so use `get`";

/**
 * @param {keyof typeof OPTIONS} method
 * @param {unknown} options
 */
export function checkOptions(method, options) {
  const fields = checkNames(`\`${method}\``, options, OPTIONS[method]);
  if ("ifVersion" in fields && (fields.ifVersion ?? null) === null) {
    throw invalid(`\`ifVersion\` is ${fields.ifVersion}: ${NO_VERSION}, or omit it to write unconditionally`);
  }
  for (const name of ["ifAbsent", "ifPresent"]) {
    if (name in fields && typeof fields[name] !== "boolean") throw invalid(`\`${name}\` must be true or false`);
  }
  if (fields.ifPresent && fields.ifAbsent) throw invalid("`ifPresent` and `ifAbsent` exclude each other");
  for (const name of ["onError", "onState", "renewKey"]) {
    if (fields[name] !== undefined && typeof fields[name] !== "function") throw invalid(`\`${name}\` is a function`);
  }
  if (fields.transport !== undefined && fields.transport !== "websocket" && fields.transport !== "sse") {
    throw invalid('`transport` is "websocket" or "sse"');
  }
  const unset = ACCESS_KEYS.find((name) => name in fields && (fields[name] ?? "") === "");
  if (unset) {
    const value = fields[unset] === "" ? "empty" : fields[unset];
    throw invalid(`\`${unset}\` is ${value}: pass a key, or omit it for a bucket without that key`);
  }
}

/**
 * Checks a transaction's operations, and returns a copy of the list.
 * @template T
 * @param {readonly T[]} operations
 */
export function checkOperations(operations) {
  if (!(Symbol.iterator in Object(operations))) throw invalid("a transaction is an array of operations");
  const copy = [...operations];
  for (const operation of copy) checkKind(operation, OPERATIONS, []);
  return copy;
}

/** @param {import("./batch.js").BatchLine} line */
export function checkLine(line) {
  checkKind(line, LINES, ["idempotencyKey"]);
  if ("txn" in line) checkOperations(line.txn);
  if ("run" in line) checkParams(line.params ?? {});
}

/** @param {unknown} params */
export function checkParams(params) {
  if (!isPlain(params)) throw invalid("a script's parameters are a plain object, such as { n: 1 }");
}

/**
 * @param {unknown} operation
 * @param {Record<string, string[]>} kinds
 * @param {string[]} shared
 */
function checkKind(operation, kinds, shared) {
  const kind = Object.keys(kinds).find((name) => name in Object(operation));
  if (!kind) throw invalid(`an operation is an object with one of: ${Object.keys(kinds).join(", ")}`);
  const fields = checkNames(`the operation \`${kind}\``, operation, [kind, ...kinds[kind], ...shared]);
  if (kind === "check" && fields.version === undefined) {
    throw invalid(`a check's \`version\` is undefined: ${NO_VERSION}, or pass null for an absent key`);
  }
}

/**
 * @param {string} subject
 * @param {unknown} fields
 * @param {string[]} known
 */
function checkNames(subject, fields, known) {
  if (!isPlain(fields)) throw invalid(`${subject} takes a plain object with: ${known.join(", ")}`);
  const unknown = Object.keys(fields).find((name) => !known.includes(name));
  if (unknown !== undefined) throw invalid(`${subject} has no \`${unknown}\`: it takes ${known.join(", ")}`);
  return fields;
}

/**
 * Does not compare with `Object.prototype`, which differs between realms.
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
export function isPlain(value) {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** @param {string} message */
function invalid(message) {
  return new KvdbError("invalid", message);
}
