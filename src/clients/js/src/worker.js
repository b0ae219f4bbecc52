// The loop behind `Queue.work`.
import { GRACE_MS } from "./call.js";
import { errorText } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { checkTtl, holdJob } from "./leases.js";
import { Outcome, RUNNING } from "./receipts.js";
import { sleep } from "./time.js";

/** @typedef {import("./coordination.js").Job} Job */
/** @typedef {import("./coordination.js").Delivery} Delivery */

/**
 * `signal` aborts if the job is lost, or after `maxTime`.
 * @typedef {(job: Job, lease: {signal: AbortSignal}) => unknown} JobHandler
 */

/**
 * @typedef {object} WorkOptions
 * @property {number} [concurrency] Default: 1.
 * @property {number} [ttl] Seconds after which the job of a dead worker is delivered again. Default: 30.
 * @property {number} [backoff] Seconds before the second attempt, which double for each further one. Default: 5.
 * @property {number} [maxTime] Seconds after which a job fails and frees its slot. Default: no limit.
 * @property {(error: unknown, job?: Job) => unknown} [onError] Gets failures and outages. Default: `console.error`.
 * @property {AbortSignal} [signal] Stops the worker. Default: SIGINT or SIGTERM.
 */

const BACKOFF_DEFAULT = 5;
const DELAY_MAX = 3600;
const TIME_LIMIT_MAX = 7 * 86_400;
const SIGNALS = ["SIGINT", "SIGTERM"];

/** @type {Set<() => void>} Stops each worker that has no `signal`. */
const STOPS = new Set();

/** A handler throws this to run its job again later, without using an attempt. */
export class Defer extends Error {
  name = "Defer";

  /** @param {number} [delay] In seconds. */
  constructor(delay = 0) {
    if (!Number.isFinite(delay) || delay < 0) throw new KvdbError("invalid", "`delay` is seconds from 0");
    super(`the job is deferred for ${delay} s`);
    this.delay = delay;
  }
}

/**
 * @param {import("./coordination.js").Endpoint} queue
 * @param {(traits: import("./call.js").Traits) => Promise<Delivery | null>} take
 * @param {WorkOptions & {ttl: number}} options
 * @param {JobHandler} handler
 */
export async function work(queue, take, options, handler) {
  const { concurrency = 1, ttl, backoff = BACKOFF_DEFAULT, maxTime, onError = log, signal } = options;
  checkTtl(ttl);
  if (typeof handler !== "function") throw new KvdbError("invalid", "the last argument is the function to run");
  if (!Number.isInteger(concurrency) || concurrency < 1) {
    throw new KvdbError("invalid", "`concurrency` is a whole number from 1");
  }
  if (typeof backoff !== "number" || !(backoff >= 0 && backoff <= DELAY_MAX)) {
    throw new KvdbError("invalid", "`backoff` is seconds, from 0 to an hour");
  }
  if (maxTime !== undefined && !(typeof maxTime === "number" && maxTime > 0 && maxTime <= TIME_LIMIT_MAX)) {
    throw new KvdbError("invalid", "`maxTime` is seconds above 0, up to a week");
  }

  /** @type {(error: unknown, job?: Job) => void} */
  const report = (error, job) => void (async () => onError(error, job))().catch(log);
  let stopping = false;
  const stopped = () => stopping || Boolean(signal?.aborted);
  const traits = { deadline: Infinity, unattended: true, stopped, onOutage: report };
  /** @type {Set<{isOverdue: () => boolean}>} */
  const unsettled = new Set();
  // After an outage, a take could deliver or bury one of this worker's own jobs.
  const hasOverdueLease = () => [...unsettled].some((held) => held.isOverdue());

  /**
   * @param {Delivery} delivery
   * @param {Promise<void>[]} ahead The jobs that must end before this one starts.
   */
  async function run(delivery, ahead) {
    const { job } = delivery;
    const [overtime, outcome] = [new AbortController(), new Outcome(job.receipt)];
    RUNNING.add(outcome);
    const held = holdJob(queue, { ttl, signal: overtime.signal }, delivery, async ({ signal }) => {
      await Promise.all(ahead);
      signal.throwIfAborted();
      const result = handler(job, { signal });
      return maxTime ? within(maxTime, result, overtime) : result;
    });
    unsettled.add(held);
    /** @type {(path: string, query?: import("./encoding.js").Query) => Promise<void>} */
    const send = (path, query) => held.settle(queue(path, { query: { receipt: job.receipt, ...query } }, traits));

    /** @param {unknown} error */
    function giveBack(error) {
      if (error instanceof Defer) return send("/defer", { delay: error.delay.toFixed(3) });
      report(error, job);
      const delay = Math.min(DELAY_MAX, backoff * 2 ** (job.attempt - 1)) * (1 + Math.random() / 2);
      return send("/nack", { delay: delay.toFixed(3), error: errorText(error) });
    }

    // If this fails, the lease expires.
    const checked = held.done.finally(() => RUNNING.delete(outcome)).then((result) => checkResult(result, outcome));
    await checked.then(() => send("/ack"), giveBack).catch((error) => report(error, job));
    unsettled.delete(held);
  }

  /** @type {Set<Promise<void>>} */
  const running = new Set();
  // With `Promise.race`, a long job would keep a reaction for each job that passes it.
  let wake = () => {};
  const stop = () => void (stopping = true);
  if (!signal) listen(stop);
  try {
    for (let delivery; (delivery = await take({ ...traits, hasOverdueLease })); ) {
      // A job that may have killed a worker runs alone, so that another crash affects no other job.
      const task = run(delivery, delivery.alone ? [...running] : []).finally(() => {
        running.delete(task);
        wake();
      });
      running.add(task);
      while (running.size >= (delivery.alone ? 1 : concurrency)) {
        await new Promise((resolve) => (wake = () => resolve(undefined)));
      }
    }
  } finally {
    stop();
    await Promise.all(running);
    unlisten(stop);
  }
}

/**
 * Aborts a handler at its time limit. The wait for its cleanup is short, because a handler may ignore its signal.
 * @param {number} seconds
 * @param {unknown} result
 * @param {AbortController} overtime
 */
async function within(seconds, result, overtime) {
  const ended = new AbortController();
  const outcome = Promise.resolve(result);
  const end = () => ended.abort();
  outcome.then(end, end);
  await sleep(seconds * 1000, ended.signal);
  if (ended.signal.aborted) return outcome;
  const error = new KvdbError("timeout", `the handler exceeded its time limit of ${seconds} s`);
  overtime.abort(error);
  await sleep(Math.min(seconds * 1000, GRACE_MS), ended.signal);
  throw error;
}

/**
 * @param {unknown} error
 * @param {Job} [job]
 */
function log(error, job) {
  console.error(job ? `kvdb: attempt ${job.attempt} of job ${job.id} failed:` : "kvdb worker:", error);
}

/** @param {() => void} stop */
function listen(stop) {
  if (STOPS.add(stop).size === 1) for (const name of SIGNALS) Object(globalThis).process?.on?.(name, stopAll);
}

/** @param {() => void} stop */
function unlisten(stop) {
  STOPS.delete(stop);
  if (STOPS.size === 0) for (const name of SIGNALS) Object(globalThis).process?.off?.(name, stopAll);
}

/** A second signal has its usual effect. */
function stopAll() {
  for (const stop of STOPS) {
    stop();
    unlisten(stop);
  }
}

/**
 * Throws if a handler's result shows that its job is not done.
 * @param {unknown} result
 * @param {Outcome} outcome
 */
function checkResult(result, { refusal }) {
  if (result instanceof Error) throw result;
  if (Object.prototype.toString.call(result).endsWith("Generator]")) {
    throw new KvdbError("invalid", "the handler is a generator, so it has not run: remove its `yield`");
  }
  if (refusal) throw refusal;
}
