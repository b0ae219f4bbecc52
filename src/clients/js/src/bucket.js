import { batch } from "./batch.js";
import { Call } from "./call.js";
import { Queue, decodeAllowance, decodeHolder, endpointOf, followHolder } from "./coordination.js";
import { encodeQuery, exact, parseNumber, parseWire, percentEncode, toBytes, toLatin1 } from "./encoding.js";
import { KvdbError, nullIfMissing } from "./errors.js";
import { Index } from "./indexes.js";
import { holdKey, holdLock } from "./leases.js";
import { live } from "./live.js";
import { decodeTransaction, encodeOperation, onlyReads } from "./operations.js";
import { checkOperations, checkOptions, checkParams } from "./options.js";
import { listPages } from "./pages.js";
import { readQuery, toFields } from "./params.js";
import { beginScript, endScript, refusalOf } from "./receipts.js";
import { decodeTokens, tokenForm, tokenPath } from "./tokens.js";
import { Entry, decodeItem, decodePair, versionOf } from "./values.js";
import { watch } from "./watch.js";

/** @typedef {import("./encoding.js").Json} Json */
/** @typedef {import("./encoding.js").Key} Key */
/** @typedef {import("./encoding.js").Value} Value */
/** @typedef {import("./leases.js").Lease} Lease */
/** @typedef {import("./operations.js").Operation} Operation */
/** @typedef {import("./values.js").VersionedEntry} VersionedEntry */
/** @typedef {{signal?: AbortSignal}} Abortable */
/** @typedef {Abortable & {consistency?: "linearizable" | "stale", minRevision?: number}} ReadOptions */
/** @typedef {Abortable & {idempotencyKey?: string}} WriteOptions */
/** @typedef {{ifVersion?: number, ifAbsent?: boolean, ifPresent?: boolean}} Conditions */
/** @typedef {WriteOptions & Conditions & {ttl?: number}} KeyOptions `ttl` is in seconds, such as 60 or 0.25. */

/**
 * @typedef {object} Range
 * @property {Key} [prefix]
 * @property {Key} [start]
 * @property {Key} [end] Exclusive.
 * @property {boolean} [reverse]
 * @property {number} [limit] Maximum number of keys in all.
 * @property {number} [pageSize] Keys per request. Default: 1,000, or 100 with values, and then about 1 MiB.
 */

const FORM = "application/x-www-form-urlencoded";
/** Query parameters that would change what a script call does. In a form they are ordinary. */
const RESERVED = ["key", "access_token", "rollback", "format"];

/** Get one from `Client.bucket`. */
export class Bucket {
  #nodes;
  #key;

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string} name
   * @param {string} [key]
   */
  constructor(nodes, name, key) {
    if (typeof name !== "string" || !/^[\w-]{1,64}$/.test(name) || name === "-") {
      throw new KvdbError("invalid", "a bucket name is 1 to 64 characters of A-Z a-z 0-9 _ -");
    }
    /** @readonly */
    this.name = name;
    this.#nodes = nodes;
    this.#key = key;
  }

  /**
   * Returns null if the key is missing.
   * @param {Key} key
   * @param {ReadOptions} [options]
   */
  async get(key, options = {}) {
    checkOptions("get", options);
    const { consistency, minRevision, signal } = options;
    const query = { consistency, min_revision: minRevision };
    const entry = this.#call(keyPath(key), { query, signal }).complete(({ body, headers }) => {
      const expiresAt = Number(headers.get("x-kvdb-expires-at")) || undefined;
      const type = headers.get("content-type") ?? undefined;
      return /** @type {VersionedEntry} */ (new Entry(key, body, { version: versionOf(headers), type, expiresAt }));
    });
    return entry.catch(nullIfMissing);
  }

  /**
   * Returns the new version.
   * @param {Key} key
   * @param {Value} value
   * @param {KeyOptions & {type?: string}} [options]
   */
  async set(key, value, options = {}) {
    checkOptions("set", options);
    return this.#write("PUT", key, toBytes(exact(value)), options).complete(({ headers }) => versionOf(headers));
  }

  /**
   * Returns the sum: a bigint if it is an integer beyond 2^53. `initialTtl` applies only to a new key.
   * @param {Key} key
   * @param {number | bigint} [by]
   * @param {KeyOptions & {initialTtl?: number}} [options]
   */
  async incr(key, by = 1, options = {}) {
    checkOptions("incr", options);
    return this.#write("PATCH", key, exact(by), options).complete((response) => parseNumber(response.text()));
  }

  /**
   * Changes a key's expiry and keeps its value. Returns false if the key is missing.
   * @param {Key} key
   * @param {number} ttl Seconds from now. 0 removes the expiry.
   * @param {WriteOptions} [options]
   */
  async expire(key, ttl, options = {}) {
    checkOptions("expire", options);
    return (await this.txn([{ expire: key, ttl }], options)).results[0];
  }

  /**
   * Succeeds even if the key is missing.
   * @param {Key} key
   * @param {WriteOptions & {ifVersion?: number}} [options]
   */
  async delete(key, options = {}) {
    checkOptions("delete", options);
    await this.#write("DELETE", key, undefined, options).complete(() => {});
  }

  /**
   * Iterates over keys with their values, in byte order and without versions. Each page is read at its own revision.
   * @param {Range & ReadOptions} [options]
   */
  list(options = {}) {
    checkOptions("list", options);
    return listPages((request, traits) => this.#call("/", request, traits), true, decodePair, options);
  }

  /**
   * Like `list`, without values.
   * @param {Range & ReadOptions} [options]
   */
  keys(options = {}) {
    checkOptions("keys", options);
    return listPages((request, traits) => this.#call("/", request, traits), false, decodeItem, options);
  }

  /**
   * Returns a handle for queries of an index. It sends no request.
   * @param {string} name
   */
  index(name) {
    return new Index(this.#nodes, this.name, name, this.#key);
  }

  /**
   * Runs operations atomically. A failed `check` throws `conflict`.
   * @template {readonly Operation[] | []} T
   * @param {T} operations
   * @param {WriteOptions} [options]
   * @returns {Promise<{revision: number, results: {[N in keyof T]: import("./operations.js").Result<T[N]>}}>}
   */
  async txn(operations, options = {}) {
    checkOptions("txn", options);
    const { idempotencyKey, signal } = options;
    const copy = checkOperations(operations);
    const body = JSON.stringify({ txn: copy.map(encodeOperation) });
    const request = { method: "POST", headers: { "content-type": "application/json" }, body, idempotencyKey, signal };
    const call = this.#call("", request, { readOnly: onlyReads(copy) });
    return call.complete((response) => /** @type {Json} */ (decodeTransaction(copy, parseWire(response.text()))));
  }

  /**
   * Calls a script. Whatever status it sets is a result, not an error.
   * With `check`, it throws `http_error` unless the call was applied. Even a 200 was not, if the script asked for an
   * error status after its output.
   * With `consistency` or `minRevision`, a read-only script runs on the node that is asked.
   * @param {string} name
   * @param {import("./params.js").Params} [params] The script reads them with `kvdb.input`.
   * @param {ReadOptions & WriteOptions & {body?: Value, headers?: Record<string, string>, check?: boolean}} [options]
   */
  async run(name, params = {}, options = {}) {
    checkOptions("run", options);
    checkParams(params);
    const { body, headers, check, idempotencyKey, signal } = options;
    const path = scriptPath(name);
    const reserved = body !== undefined && RESERVED.find((one) => Object.hasOwn(params, one));
    if (reserved) throw new KvdbError("invalid", `with a body, the parameter \`${reserved}\` is reserved: rename it`);
    const [fields, query] = [toFields(params), readQuery(params, options)];
    const form = { body: encodeQuery(fields), headers: { ...headers, "content-type": FORM }, query };
    const content = body === undefined ? form : { body, headers, query: { ...fields, ...query } };
    const request = { ...content, method: "POST", idempotencyKey, signal };
    const call = this.#call(path, request, { script: true });
    const outcomes = beginScript([body, ...Object.values(fields), ...Object.values(headers ?? {})]);
    try {
      const response = await call.complete((response) => response);
      endScript(outcomes, response);
      const refusal = check && refusalOf(response);
      if (refusal) throw refusal;
      return response;
    } catch (error) {
      if (error instanceof KvdbError) endScript(outcomes, error);
      throw error;
    }
  }

  /**
   * Runs each line as its own transaction, and yields the results in order. Nothing is sent until you iterate.
   * @param {Iterable<import("./batch.js").BatchLine> | AsyncIterable<import("./batch.js").BatchLine>} lines
   * @param {Abortable} [options]
   */
  batch(lines, options = {}) {
    checkOptions("batch", options);
    const results = batch(this.#nodes, this.#request("/scripts/", options), lines);
    return Object.defineProperty(results, "then", { value: rejectAwait });
  }

  /**
   * Yields each transaction under a prefix once and in order, across reconnections.
   * @param {import("./watch.js").WatchOptions} [options]
   */
  watch(options = {}) {
    checkOptions("watch", options);
    return watch(this.#nodes, this.#request("/", { signal: options.signal }), options);
  }

  /**
   * Follows a read-only script that calls `kvdb.live()`: yields its response, and again whenever that changes.
   * @param {string} name
   * @param {import("./params.js").Params} [params] The script reads them with `kvdb.input`.
   * @param {import("./live.js").LiveOptions} [options]
   */
  live(name, params = {}, options = {}) {
    checkOptions("live", options);
    checkParams(params);
    const reserved = RESERVED.find((one) => Object.hasOwn(params, one));
    if (reserved) throw new KvdbError("invalid", `a live query reserves the parameter \`${reserved}\`: rename it`);
    return live(this.#nodes, this.#request(scriptPath(name), { query: toFields(params) }), options);
  }

  /**
   * Runs a function under a lock, which is renewed in the background and is not reentrant. Returns the function's
   * result. If the lock is lost, the function's `signal` aborts, and this throws `lease_lost` once it has ended.
   * @template T
   * @param {string} name
   * @param {[work: (lease: Lease) => T] | [options: import("./leases.js").LockOptions, work: (lease: Lease) => T]} rest
   */
  async lock(name, ...rest) {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkOptions("lock", options);
    return holdLock(this.#endpoint("locks", name), this.#nodes.deadline, options, work);
  }

  /**
   * Keeps an expiring key alive while a function runs, and restores it after an outage.
   * @template T
   * @param {Key} key
   * @param {Value} value
   * @param {[work: (lease: Lease) => T]
   *   | [options: import("./leases.js").RegisterOptions, work: (lease: Lease) => T]} rest
   */
  async register(key, value, ...rest) {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkOptions("register", options);
    const [path, body] = [keyPath(key), toBytes(exact(value))];
    /** @type {import("./coordination.js").Endpoint} */
    const endpoint = (_, request, traits) => this.#call(path, request, traits);
    return holdKey(endpoint, this.#nodes.deadline, body, options, work);
  }

  /**
   * Returns the holder of a lock, or null if it is free.
   * @param {string} name
   * @param {Abortable} [options]
   */
  async holder(name, options = {}) {
    checkOptions("holder", options);
    return this.#endpoint("locks", name)("", { ...options, method: "GET" }).complete(decodeHolder);
  }

  /**
   * Yields the holder of a lock, or null, and again after each change. A slow loop skips holders.
   * @param {string} name
   * @param {Abortable & {deadline?: number}} [options] `deadline` replaces the client's, and may be `Infinity`.
   */
  watchHolder(name, options = {}) {
    checkOptions("watchHolder", options);
    return followHolder(this.#endpoint("locks", name), options);
  }

  /**
   * Returns a handle for a queue. It sends no request.
   * @param {string} name
   */
  queue(name) {
    return new Queue(name, this.#endpoint("queues", name), this.#nodes.jobTtls);
  }

  /**
   * Takes `cost` from an allowance of `limit` that refills over `per` seconds. A denial is a result: read `allowed`.
   * @param {string} name
   * @param {WriteOptions & {limit: number, per: number, cost?: number}} options
   */
  async rateLimit(name, options) {
    checkOptions("rateLimit", options);
    const { idempotencyKey, signal, ...query } = options;
    return this.#endpoint("limits", name)("", { query, idempotencyKey, signal }).complete(decodeAllowance);
  }

  /**
   * Refills the rate limit with this name and period. Returns false if there was nothing to reset.
   * @param {string} name
   * @param {WriteOptions & {per: number}} options
   */
  async resetLimit(name, options) {
    checkOptions("resetLimit", options);
    const { per, ...rest } = options;
    const call = this.#endpoint("limits", name)("/reset", { ...rest, query: { per } });
    return call.complete((response) => Boolean(parseWire(response.text()).reset));
  }

  /**
   * Creates a named token and returns it. It is not retried after an unknown outcome, which could create a second one.
   * @param {string} name
   * @param {readonly string[]} permissions Permissions and roles, such as `read` or `deploy`.
   * @param {Abortable & {prefix?: Key, ttl?: number}} [options] `ttl` is in seconds. Default: a day.
   */
  async createToken(name, permissions, options = {}) {
    checkOptions("createToken", options);
    const call = new Call(this.#nodes, {
      method: "POST",
      path: `/-/buckets/${this.name}/tokens`,
      headers: { "content-type": FORM },
      body: tokenForm(name, permissions, options),
      key: this.#key,
      idempotencyKey: null,
      signal: options.signal,
    });
    return call.complete((response) => String(parseWire(response.text()).access_token));
  }

  /**
   * Describes the bucket's tokens, without their secrets.
   * @param {Abortable} [options]
   */
  async listTokens(options = {}) {
    checkOptions("listTokens", options);
    return this.#call("/tokens/", options, { expect: undefined }).complete(decodeTokens);
  }

  /**
   * @param {string} token A token, or its ID.
   * @param {WriteOptions} [options]
   */
  async revokeToken(token, options = {}) {
    checkOptions("revokeToken", options);
    await this.#call(tokenPath(token), { ...options, method: "DELETE" }).complete(() => {});
  }

  /**
   * @param {"locks" | "queues" | "limits"} kind
   * @param {string} name
   */
  #endpoint(kind, name) {
    return endpointOf(this.#nodes, this.name, this.#key, kind, name);
  }

  /**
   * @param {string} method
   * @param {Key} key
   * @param {Value | undefined} body
   * @param {KeyOptions & {type?: string, initialTtl?: number}} options
   */
  #write(method, key, body, { ttl, initialTtl, type, ifVersion, ifAbsent, ifPresent, idempotencyKey, signal }) {
    const anyVersion = ifPresent ? "*" : undefined;
    const headers = {
      "content-type": type,
      "if-match": ifVersion === undefined ? anyVersion : `"${ifVersion}"`,
      "if-none-match": ifAbsent ? "*" : undefined,
    };
    const query = { ttl, initial_ttl: initialTtl };
    return this.#call(keyPath(key), { method, query, headers, body, idempotencyKey, signal });
  }

  /**
   * @param {string} path
   * @param {Partial<import("./call.js").RequestOptions>} request
   * @param {import("./call.js").Traits} [traits]
   */
  #call(path, request, traits) {
    return new Call(this.#nodes, this.#request(path, request), { expect: "x-kvdb-revision", ...traits });
  }

  /**
   * @param {string} path
   * @param {Partial<import("./call.js").RequestOptions>} request
   */
  #request(path, request) {
    return { ...request, path: `/${this.name}${path}`, key: this.#key };
  }
}

/** Without a `then` that throws, `await bucket.batch(lines)` would send nothing and look like a success. */
function rejectAwait() {
  throw new KvdbError("invalid", "a batch cannot be awaited: use `for await (const result of bucket.batch(lines))`");
}

/** @param {string} name */
function scriptPath(name) {
  if (/^\.{0,2}$/.test(name)) throw new KvdbError("invalid", "a script name cannot be empty, `.` or `..`");
  return `/scripts/${percentEncode(name)}`;
}

/**
 * Rejects keys whose URL would name something else, such as the bucket itself.
 * @param {Key} key
 */
function keyPath(key) {
  const text = toLatin1(toBytes(key));
  if (/^($|scripts\/|tokens\/)/.test(text)) {
    throw new KvdbError("invalid", "a key cannot be empty or start with `scripts/` or `tokens/`");
  }
  if (text === "." || text === "..") throw new KvdbError("invalid", "a URL cannot name the key `.` or `..`: use `txn`");
  return `/${percentEncode(key)}`;
}
