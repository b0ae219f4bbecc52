// Queues, rate limits and the holders of locks.
import { Call } from "./call.js";
import { decodeField, parseJson, parseWire, percentEncode, toBytes, toText } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { checkOptions } from "./options.js";

/** @typedef {import("./bucket.js").Abortable} Abortable */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */
/** @typedef {{token: number, value: string}} Holder */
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
export const WAIT_MAX = 10;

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

/** Returns a function that gives the seconds for which a caller still waits. */
export function patience(wait = Infinity) {
  if (typeof wait !== "number" || !(wait >= 0)) throw new KvdbError("invalid", "`wait` is seconds from 0, or Infinity");
  const end = performance.now() + wait * 1000;
  return () => Math.max(0, Math.round(end - performance.now()) / 1000);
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

/** Get one from `Bucket.queue`. All times are in seconds. */
export class Queue {
  #call;

  /**
   * @param {string} name
   * @param {Endpoint} endpoint
   */
  constructor(name, endpoint) {
    /** @readonly */
    this.name = name;
    this.#call = endpoint;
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
   * @param {Abortable & {ttl?: number, wait?: number}} [options]
   */
  async take(options = {}) {
    checkOptions("queue.take", options);
    const { ttl, signal } = options;
    const left = patience(options.wait);
    for (;;) {
      const wait = Math.min(left(), WAIT_MAX);
      const call = this.#call("/take", { query: { ttl, wait }, signal }, { wait: wait * 1000 });
      const job = await call.complete((one) => (one.status === 204 ? null : new Job(parseWire(one.text()))));
      if (job || !left()) return job;
    }
  }

  /**
   * Takes a job whenever the loop asks for one. Acknowledge each one.
   * @param {Abortable & {ttl?: number}} [options]
   * @returns {AsyncGenerator<Job, void>}
   */
  async *jobs(options = {}) {
    checkOptions("queue.jobs", options);
    for (let job; (job = await this.take(options)); ) yield job;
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
   * Restarts a job's lease, with 30 seconds by default.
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
  #settle(action, job, options) {
    checkOptions(`queue.${action}`, options);
    const { signal, ...query } = options;
    const receipt = job instanceof Job ? job.receipt : job;
    return this.#call(`/${action}`, { query: { ...query, receipt }, signal }).complete(() => {});
  }
}
