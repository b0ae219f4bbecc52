// Queues, rate limits and the holders of locks.
import { Call, GRACE_MS } from "./call.js";
import { decodeField, errorText, parseJson, parseWire, percentEncode, toBytes, toText } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { checkOptions } from "./options.js";
import { pages } from "./pages.js";
import { noteSettled } from "./receipts.js";
import { patience, stopwatch } from "./time.js";
import { work } from "./worker.js";

/** @typedef {import("./bucket.js").Abortable} Abortable */
/** @typedef {import("./bucket.js").WriteOptions} WriteOptions */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */
/** @typedef {{token: number, value: string}} Holder */
/** @typedef {import("./worker.js").JobHandler} JobHandler */
/** @typedef {{allowed: boolean, remaining: number, retryAfter: number}} Allowance `retryAfter` is in seconds. */
/** @typedef {{due: number, delayed: number, leased: number, dead: number, oldestDueAge: number | null}} QueueCounts */

/**
 * `since` gives the most that can have passed of the lease. `alone` is true if no other job may run beside this one.
 * @typedef {{job: Job, since: () => number, alone?: boolean}} Delivery
 */

/**
 * While a job with the same `id` waits or runs, no other is added, until it has failed `attempts` times. A push then
 * replaces it, and it becomes a dead letter if the payloads differ. `backoff` is the least delay after the first
 * failure, and doubles with each further one.
 * @typedef {WriteOptions & {id?: string, delay?: number, attempts?: number, backoff?: number}} PushOptions
 */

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
/** The most dead letters that a node puts into a page. */
const DEAD_PAGE_MAX = 1000;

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

class Message {
  /** @param {import("./encoding.js").Json} fields */
  constructor(fields) {
    this.id = String(fields.id);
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

export class Job extends Message {
  /** @param {import("./encoding.js").Json} fields */
  constructor(fields) {
    super(fields);
    this.receipt = String(fields.receipt);
    /** From 1. */
    this.attempt = Number(fields.attempt);
  }
}

/** A job that has used up its attempts. Its own fields are null if its failure is not recorded. */
export class DeadLetter extends Message {
  /** @param {import("./encoding.js").Json} fields */
  constructor(fields) {
    super(fields);
    /** @type {string | null} */
    this.error = fields.error ?? null;
    /** In milliseconds since 1970. */
    this.failedAt = numberOrNull(fields.failed_at);
    this.attempts = numberOrNull(fields.attempts);
  }
}

/** @param {string | null} [text] */
function numberOrNull(text = null) {
  return text === null ? null : Number(text);
}

/** @param {string} id */
function checkId(id) {
  if (typeof id !== "string" || !id) throw new KvdbError("invalid", "a job's ID is a string, and cannot be empty");
  return id;
}

/** @param {KvdbResponse} response */
function fieldsOf(response) {
  return parseWire(response.text());
}

/**
 * @param {KvdbResponse} response
 * @returns {{items: DeadLetter[], cursor?: string}}
 */
function decodeDeadLetters(response) {
  const { jobs, cursor } = fieldsOf(response);
  return { items: Array.from(jobs, (fields) => new DeadLetter(fields)), cursor };
}

/** @param {KvdbResponse} response */
function decodeTake(response) {
  const fields = response.status === 204 ? null : fieldsOf(response);
  const job = fields ? new Job(fields) : null;
  return { job, replayed: response.headers.has("idempotency-replayed"), alone: Boolean(fields?.alone) };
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
   * @param {PushOptions} [options]
   */
  async push(payload, options = {}) {
    return (await this.pushJob(payload, options)).id;
  }

  /**
   * Like `push`, but also tells if nothing was added, because a job with this `id` waits or runs.
   * @param {import("./encoding.js").Value} payload
   * @param {PushOptions} [options]
   */
  async pushJob(payload, options = {}) {
    checkOptions("queue.push", options);
    const { idempotencyKey, signal, ...query } = options;
    if (query.id !== undefined) checkId(query.id);
    const call = this.#call("/push", { query, body: toBytes(payload), idempotencyKey, signal });
    const { id, duplicate } = await call.complete(fieldsOf);
    return { id: String(id), duplicate: Boolean(duplicate) };
  }

  /**
   * Deletes a job that waits. Returns false if it is running, done, dead or unknown.
   * @param {string} id
   * @param {WriteOptions} [options]
   */
  async cancel(id, options = {}) {
    checkOptions("queue.cancel", options);
    const call = this.#call("/cancel", { ...options, query: { id: checkId(id) } });
    return Boolean((await call.complete(fieldsOf)).cancelled);
  }

  /**
   * Counts the jobs. One whose lease has ended is due.
   * @param {Abortable} [options]
   * @returns {Promise<QueueCounts>}
   */
  async counts(options = {}) {
    checkOptions("queue.counts", options);
    const fields = await this.#call("", { ...options, method: "GET" }).complete(fieldsOf);
    const [due, delayed, leased, dead] = [fields.due, fields.delayed, fields.leased, fields.dead].map(Number);
    return { due, delayed, leased, dead, oldestDueAge: numberOrNull(fields.oldest_due_age) };
  }

  /**
   * Yields the jobs that have used up their attempts.
   * @param {Abortable} [options]
   * @returns {AsyncGenerator<DeadLetter, void>}
   */
  async *deadLetters(options = {}) {
    checkOptions("queue.deadLetters", options);
    yield* pages(
      (query, traits) => this.#call("/dead", { ...options, method: "GET", query }, { ...traits, expect: undefined }),
      decodeDeadLetters,
      { most: DEAD_PAGE_MAX },
    );
  }

  /**
   * Sends a dead letter back with fresh attempts. Returns false if none was sent.
   * @param {string} id
   * @param {WriteOptions} [options]
   */
  async redrive(id, options = {}) {
    checkOptions("queue.redrive", options);
    const call = this.#call("/redrive", { ...options, query: { id: checkId(id) } });
    return Number((await call.complete(fieldsOf)).redriven) > 0;
  }

  /**
   * Sends the dead letters back, and returns their number. After an error, some may have been sent.
   * It leaves the jobs that a push has replaced. Only `redrive` sends one of those back.
   * @param {Abortable} [options]
   */
  async redriveAll(options = {}) {
    checkOptions("queue.redriveAll", options);
    let total = 0;
    /** @type {import("./encoding.js").Json} */
    let page = {};
    do {
      page = await this.#call("/redrive", { ...options, query: { cursor: page.cursor } }).complete(fieldsOf);
      total += Number(page.redriven);
    } while (page.cursor);
    return total;
  }

  /**
   * Leases the next job for `ttl`, 30 by default. Returns null after `wait`, if that is set.
   * If `unattended`, the wait outlasts outages, and returns null when the signal aborts.
   * Otherwise, an abort defers a job that the call has leased.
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
   * A job also fails if the function's last script call with its receipt was not applied.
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
      let job, replayed, alone;
      const call = this.#call("/take", { query: { ttl, wait }, signal }, { ...traits, deadline, wait: wait * 1000 });
      try {
        ({ job, replayed, alone } = await call.complete(decodeTake));
        // Another worker may have the job by now. Without an idempotency key, the answer cannot be an old one.
        if (job && (replayed || since() > (ttl ?? JOB_TTL_DEFAULT) * 500)) {
          since = stopwatch();
          const request = { query: { receipt: job.receipt, ttl }, signal };
          const extension = { ...traits, deadline, readOnly: true, hasOverdueLease: undefined };
          await this.#call("/extend", request, extension).complete(() => {});
        }
      } catch (error) {
        if (!(error instanceof KvdbError)) throw error;
        if (job && error.code === "conflict") continue;
        if ((error.code === "aborted" || stopped?.()) && (job || call.applied !== "no")) {
          // If this fails, the lease expires.
          await this.#giveBack(call, { ttl, wait }, job).catch(() => {});
        }
        if (stopped?.()) break;
        if (job) error.applied = "unknown";
        throw error;
      }
      if (job) {
        this.#rememberTtl(job.receipt, ttl);
        return { job, since, alone };
      }
      if (!left()) break;
    }
    return null;
  }

  /**
   * Defers the job of an interrupted take. Repeating a take that has leased nothing would wait, and lease a job. So a
   * deferral of no job first tries its key, which is rejected only if the node has recorded a job.
   * @param {Call} take
   * @param {import("./encoding.js").Query} query
   * @param {Job | null} [job]
   */
  async #giveBack(take, query, job) {
    const traits = { timeout: GRACE_MS, stopped: () => true };
    if (!job) {
      const idempotencyKey = take.headers.get("idempotency-key");
      const trial = this.#call("/defer", { query: { receipt: "none" }, idempotencyKey }, traits);
      if ((await trial.complete(() => {}).catch((error) => error.code)) !== "idempotency_mismatch") return;
      ({ job } = await this.#call("/take", { query, idempotencyKey }, traits).complete(decodeTake));
    }
    if (job) await this.#call("/defer", { query: { receipt: job.receipt } }, traits).complete(() => {});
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
   * Returns a failed job to the queue. If it becomes a dead letter, that keeps the first 1000 bytes of `error`.
   * @param {Job | string} job
   * @param {Abortable & {delay?: number, error?: unknown}} [options]
   */
  async nack(job, options = {}) {
    await this.#settle("nack", job, options);
  }

  /**
   * Returns a job to the queue without using an attempt.
   * @param {Job | string} job
   * @param {Abortable & {delay?: number}} [options]
   */
  async defer(job, options = {}) {
    await this.#settle("defer", job, options);
  }

  /**
   * @param {"ack" | "extend" | "nack" | "defer"} action
   * @param {Job | string} job
   * @param {Abortable & {ttl?: number, delay?: number, error?: unknown}} options
   */
  async #settle(action, job, options) {
    checkOptions(`queue.${action}`, options);
    const { signal, error, ...query } = options;
    const text = error === undefined ? undefined : errorText(error);
    const receipt = job instanceof Job ? job.receipt : job;
    if (action === "extend") query.ttl ??= this.#ttls.get(receipt) ?? JOB_TTL_DEFAULT;
    await this.#call(`/${action}`, { query: { ...query, receipt, error: text }, signal }).complete(() => {});
    this.#rememberTtl(receipt, query.ttl);
    if (action !== "extend") noteSettled(receipt);
  }
}
