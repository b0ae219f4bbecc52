// Queues, rate limits and the holders of locks.
import { Call, GRACE_MS } from "./call.js";
import { decodeField, parseJson, parseWire, percentEncode, toBytes, toText } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { checkOptions } from "./options.js";
import { patience, stopwatch } from "./time.js";
import { work } from "./worker.js";

/** @typedef {import("./bucket.js").Abortable} Abortable */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */
/** @typedef {{token: number, value: string}} Holder */
/** @typedef {import("./worker.js").JobHandler} JobHandler */
/** @typedef {{job: Job, since: () => number}} Delivery `since` gives the most that can have passed of the lease. */
/** @typedef {{allowed: boolean, remaining: number, retryAfter: number}} Allowance `retryAfter` is in seconds. */

/**
 * Creates a call whose path is below one lock, queue, limit or key.
 * @callback Endpoint
 * @param {string} path
 * @param {Partial<import("./call.js").RequestOptions>} request
 * @param {import("./call.js").Traits} [traits]
 * @returns {Call}
 */

/** Seconds. A longer wait is split into requests, so that proxies do not cut it off and a silent node is noticed. */
const WAIT_MAX = 10;
/** The same for a take that a stop lets finish, because it may already have leased a job. */
const STOPPABLE_WAIT_MAX = 2;
const JOB_TTL_DEFAULT = 30;
/** The client does not see the end of a receipt that a script acknowledges. */
const JOB_TTLS_MAX = 10_000;

/**
 * @param {import("./nodes.js").Nodes} nodes
 * @param {string} bucket
 * @param {string | undefined} key
 * @param {"locks" | "queues" | "limits"} kind
 * @param {string} name
 * @returns {Endpoint}
 */
export function endpointOf(nodes, bucket, key, kind, name) {
  if (typeof name !== "string" || /^\.{0,2}$/.test(name)) {
    throw new KvdbError("invalid", "a name is a string, and cannot be empty, `.` or `..`");
  }
  const base = `/-/buckets/${bucket}/${kind}/${percentEncode(name)}`;
  return (path, request, traits) =>
    new Call(nodes, { method: "POST", ...request, path: base + path, key }, { expect: "x-kvdb-revision", ...traits });
}

/**
 * @param {KvdbResponse} response
 * @returns {Holder | null}
 */
export function decodeHolder(response) {
  const { token, value } = parseWire(response.text());
  return token ? { token: Number(token), value } : null;
}

/**
 * @param {Endpoint} lock
 * @param {Abortable & {deadline?: number}} options
 * @returns {AsyncGenerator<Holder | null, void>}
 */
export async function* followHolder(lock, { deadline, signal }) {
  if (deadline !== undefined && !(deadline > 0)) {
    throw new KvdbError("invalid", "`deadline` is milliseconds above 0, or Infinity");
  }
  /** @type {number | undefined} */
  let after;
  for (;;) {
    const wait = after === undefined ? 0 : WAIT_MAX;
    const call = lock("", { method: "GET", query: { after, wait }, signal }, { deadline, wait: wait * 1000 });
    const holder = await call.complete(decodeHolder);
    if ((holder?.token ?? 0) === after) continue;
    after = holder?.token ?? 0;
    yield holder;
  }
}

/**
 * @param {KvdbResponse} response
 * @returns {Allowance}
 */
export function decodeAllowance(response) {
  const fields = parseWire(response.text());
  return { allowed: fields.allowed, remaining: Number(fields.remaining), retryAfter: Number(fields.retry_after) };
}

export class Job {
  /** @param {import("./encoding.js").Json} fields */
  constructor(fields) {
    this.id = String(fields.id);
    this.receipt = String(fields.receipt);
    /** From 1. */
    this.attempt = Number(fields.attempt);
    this.payload = toBytes(decodeField(fields, "payload") ?? "");
  }

  text() {
    return toText(this.payload);
  }

  /** Integers beyond 2^53 become bigints. */
  json() {
    return parseJson(this.text());
  }
}

/** @param {KvdbResponse} response */
function decodeTake(response) {
  const job = response.status === 204 ? null : new Job(parseWire(response.text()));
  return { job, replayed: response.headers.has("idempotency-replayed") };
}

/** Get one from `Bucket.queue`. All times are in seconds. */
export class Queue {
  #call;
  #ttls;

  /**
   * @param {string} name
   * @param {Endpoint} endpoint
   * @param {Map<string, number>} [ttls]
   */
  constructor(name, endpoint, ttls = new Map()) {
    /** @readonly */
    this.name = name;
    this.#call = endpoint;
    this.#ttls = ttls;
  }

  /**
   * Returns the job's ID. After `attempts` deliveries, 5 by default, it becomes a dead letter.
   * @param {import("./encoding.js").Value} payload
   * @param {import("./bucket.js").WriteOptions & {delay?: number, attempts?: number}} [options]
   */
  async push(payload, options = {}) {
    checkOptions("queue.push", options);
    const { idempotencyKey, signal, ...query } = options;
    const call = this.#call("/push", { query, body: toBytes(payload), idempotencyKey, signal });
    return call.complete((response) => String(parseWire(response.text()).id));
  }

  /**
   * Leases the next job for `ttl`, 30 by default. Returns null after `wait`, if that is set.
   * If `unattended`, the wait outlasts outages, and returns null when the signal aborts.
   * @param {Abortable & {ttl?: number, wait?: number, unattended?: boolean}} [options]
   */
  async take(options = {}) {
    checkOptions("queue.take", options);
    const { signal, unattended, ...rest } = options;
    const stopped = signal && (() => signal.aborted);
    const delivery = await (unattended ? this.#lease(rest, { unattended, stopped }) : this.#lease(options, {}));
    return delivery?.job ?? null;
  }

  /**
   * Takes a job whenever the loop asks for one. Acknowledge each one.
   * If `unattended`, the loop outlasts outages, and its signal ends it without the error `aborted`.
   * @param {Abortable & {ttl?: number, unattended?: boolean}} [options]
   * @returns {AsyncGenerator<Job, void>}
   */
  async *jobs(options = {}) {
    checkOptions("queue.jobs", options);
    const { ttl, signal, unattended } = options;
    const stopped = signal && (() => signal.aborted);
    for (let delivery; (delivery = await this.#lease({ ttl }, { unattended, stopped })); ) yield delivery.job;
    if (!unattended) throw new KvdbError("aborted", "the call was aborted");
  }

  /**
   * Calls a function with each job, extends its lease meanwhile, and outlasts outages. A job is acknowledged when the
   * function returns, and retried later if it throws. After a stop, this resolves once the running jobs have ended.
   * @param {[handler: JobHandler] | [options: import("./worker.js").WorkOptions, handler: JobHandler]} rest
   */
  async work(...rest) {
    const [options, handler] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkOptions("queue.work", options);
    const { ttl = JOB_TTL_DEFAULT } = options;
    await work(this.#call, (traits) => this.#lease({ ttl }, traits), { ...options, ttl }, handler);
  }

  /**
   * Returns null after `wait`, or after a stop.
   * @param {Abortable & {ttl?: number, wait?: number}} options
   * @param {import("./call.js").Traits} traits
   * @returns {Promise<Delivery | null>}
   */
  async #lease(options, traits) {
    const [{ ttl, signal }, { stopped, unattended }, left] = [options, traits, patience(options.wait)];
    while (!stopped?.()) {
      const wait = Math.min(left(), stopped ? STOPPABLE_WAIT_MAX : WAIT_MAX);
      const deadline = unattended ? (left() - wait) * 1000 + GRACE_MS : undefined;
      let since = stopwatch();
      let job, replayed;
      try {
        const call = this.#call("/take", { query: { ttl, wait }, signal }, { ...traits, deadline, wait: wait * 1000 });
        ({ job, replayed } = await call.complete(decodeTake));
        // Another worker may have the job by now. Without an idempotency key, the answer cannot be an old one.
        if (job && (replayed || since() > (ttl ?? JOB_TTL_DEFAULT) * 500)) {
          since = stopwatch();
          const request = { query: { receipt: job.receipt, ttl }, signal };
          await this.#call("/extend", request, { ...traits, deadline, readOnly: true }).complete(() => {});
        }
      } catch (error) {
        if (!(error instanceof KvdbError)) throw error;
        if ((job && error.code === "conflict") || stopped?.()) continue;
        if (job) error.applied = "unknown";
        throw error;
      }
      if (job) {
        this.#rememberTtl(job.receipt, ttl);
        return { job, since };
      }
      if (!left()) break;
    }
    return null;
  }

  /** @param {string} receipt */
  #rememberTtl(receipt, ttl = 0) {
    this.#ttls.delete(receipt);
    if (ttl > JOB_TTL_DEFAULT && this.#ttls.set(receipt, ttl).size > JOB_TTLS_MAX) {
      const [oldest] = this.#ttls.keys();
      this.#ttls.delete(oldest);
    }
  }

  /**
   * Deletes a finished job. Throws `conflict` if it has been taken again.
   * @param {Job | string} job A job, or its receipt.
   * @param {Abortable} [options]
   */
  async ack(job, options = {}) {
    await this.#settle("ack", job, options);
  }

  /**
   * Restarts a job's lease. The default `ttl` is the last that this client gave it, and at least 30.
   * @param {Job | string} job
   * @param {Abortable & {ttl?: number}} [options]
   */
  async extend(job, options = {}) {
    await this.#settle("extend", job, options);
  }

  /**
   * Returns a job to the queue.
   * @param {Job | string} job
   * @param {Abortable & {delay?: number}} [options]
   */
  async nack(job, options = {}) {
    await this.#settle("nack", job, options);
  }

  /**
   * @param {"ack" | "extend" | "nack"} action
   * @param {Job | string} job
   * @param {Abortable & {ttl?: number, delay?: number}} options
   */
  async #settle(action, job, options) {
    checkOptions(`queue.${action}`, options);
    const { signal, ...query } = options;
    const receipt = job instanceof Job ? job.receipt : job;
    if (action === "extend") query.ttl ??= this.#ttls.get(receipt) ?? JOB_TTL_DEFAULT;
    await this.#call(`/${action}`, { query: { ...query, receipt }, signal }).complete(() => {});
    this.#rememberTtl(receipt, query.ttl);
  }
}
