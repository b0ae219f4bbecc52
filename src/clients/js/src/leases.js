// The lease loop behind `lock` and `register`.
// A lease counts from the first attempt of the call that granted or renewed it, because a retry may get a recorded
// response. Whether it is still valid depends only on the local clock, so a silent network cannot delay that verdict.
import { WAIT_MAX, patience } from "./coordination.js";
import { parseWire, toBytes } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { sleep, stopwatch } from "./time.js";
import { versionOf } from "./values.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./coordination.js").Endpoint} Endpoint */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */

/**
 * @typedef {object} Lease What `lock` and `register` give to their function.
 * @property {number} token A lock's fencing token, or the version with which a key was registered.
 * @property {AbortSignal} signal Aborts when the lease is lost, or when the option `signal` does.
 * @property {boolean} held False from shortly before the server may let the lease expire. Unlike `signal`, it is
 *   current even if the event loop was blocked.
 * @property {() => void} check Throws `lease_lost` unless the lease is held.
 */

/**
 * @typedef {object} LockOptions
 * @property {number} [ttl] In seconds. Default: 15.
 * @property {number} [wait] Seconds after which it throws `timeout`. Default: no limit.
 * @property {string} [value] Others read it with `holder`.
 * @property {AbortSignal} [signal] Ends the wait. A lock that is held is released only when the function ends.
 */

/** @typedef {{ttl?: number, type?: string, signal?: AbortSignal}} RegisterOptions `ttl` is in seconds. Default: 15. */

/**
 * What differs between a lock and a key.
 * @typedef {object} Subject
 * @property {boolean} expires Whether the lease is lost for good at its deadline.
 * @property {() => Promise<void>} acquire
 * @property {(response: KvdbResponse) => boolean} accept Records a response. Returns true if the lease is held.
 * @property {(signal: AbortSignal) => Call} renew
 * @property {() => Promise<void>} release
 */

const TTL_DEFAULT = 15;
const TTL_MAX = 86_400;
/** The part of the TTL that a holder may use. The rest is its time to stop, and covers the drift of clocks. */
const USABLE = 0.9;
/** With less, no attempt would succeed on a slow link. */
const ATTEMPT_MIN_MS = 1000;
/** For how long a caller that is leaving still retries: enough for a failover. */
const GRACE_MS = 5000;
/** Timers stop while the machine sleeps, so the clock is read at least this often. */
const NAP_MAX_MS = 1000;
const STALE_GRANTS_MAX = 3;

/** The state of one lease. */
class Keeper {
  token = 0;
  since = stopwatch();
  /** @type {KvdbError | undefined} */
  #loss;
  /** Aborts when the lease is lost or given up. */
  #over = new AbortController();
  /** The signal of the caller's function. */
  #work = new AbortController();
  /** Aborts the calls that a caller's abort lets finish, because their responses say what must be released. */
  #patient = new AbortController();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #graceTimer;
  #expires = true;
  #endpoint;
  #deadline;
  #signal;

  /**
   * @param {Endpoint} endpoint
   * @param {number} deadline The client's.
   * @param {{ttl?: number, signal?: AbortSignal}} options
   */
  constructor(endpoint, deadline, { ttl = TTL_DEFAULT, signal }) {
    if (!Number.isInteger(ttl) || ttl < 1 || ttl > TTL_MAX) {
      throw new KvdbError("invalid", "`ttl` is a whole number of seconds, from 1 to a day");
    }
    this.ttl = ttl;
    this.#endpoint = endpoint;
    this.#deadline = deadline;
    this.#signal = signal;
  }

  /** In milliseconds. */
  get left() {
    return this.ttl * 1000 * USABLE - this.since();
  }

  get patientSignal() {
    return this.#patient.signal;
  }

  /**
   * Limits each attempt, so that several nodes can be tried before the deadline.
   * @type {Endpoint}
   */
  call(path, request, traits) {
    return this.#endpoint(path, request, { timeout: Math.max((this.ttl * 1000) / 6, ATTEMPT_MIN_MS), ...traits });
  }

  /** Returns the deadline of a call that is wanted for some more seconds. */
  grace(seconds = 0) {
    return Math.min(this.#deadline, seconds * 1000 + GRACE_MS);
  }

  /**
   * @param {string} why
   * @param {unknown} [cause]
   */
  lose(why, cause) {
    this.#loss ??= Object.assign(new KvdbError("lease_lost", `the lease is lost: ${why}`), { cause });
    this.#over.abort();
    this.#patient.abort();
    this.#work.abort(this.#loss);
  }

  /**
   * @template T
   * @param {Subject} subject
   * @param {(lease: Lease) => T} work
   * @returns {Promise<Awaited<T>>}
   */
  async hold(subject, work) {
    if (typeof work !== "function") throw new KvdbError("invalid", "the last argument is the function to run");
    this.#checkSignal();
    this.#expires = subject.expires;
    const abort = () => {
      this.#work.abort(this.#signal?.reason);
      if (!loops) this.#startGrace();
    };
    /** @type {Promise<unknown> | undefined} */
    let loops;
    let result;
    this.#signal?.addEventListener("abort", abort);
    try {
      await subject.acquire();
      this.#checkSignal();
      loops = Promise.all([this.#renew(subject), this.#guard()]);
      result = await work(this.#lease());
    } catch (error) {
      const { name, code } = Object(error);
      throw (name === "AbortError" || code === "aborted") && this.#loss ? this.#loss : error;
    } finally {
      this.#signal?.removeEventListener("abort", abort);
      const isLost = loops && this.#isOver();
      this.#over.abort();
      this.#startGrace();
      await loops;
      clearTimeout(this.#graceTimer);
      // If this fails, the lease expires.
      if (this.token && !isLost) await subject.release().catch(() => {});
    }
    if (this.#loss) throw this.#loss;
    return result;
  }

  #startGrace() {
    this.#graceTimer ??= setTimeout(() => this.#patient.abort(), this.grace());
  }

  #checkSignal() {
    if (this.#signal?.aborted) throw new KvdbError("aborted", "the call was aborted");
  }

  #isOver() {
    if (this.#expires && !this.#over.signal.aborted && this.left <= 0) this.lose("it was not renewed in time");
    return this.#over.signal.aborted;
  }

  /** @returns {Lease} */
  #lease() {
    const isHeld = () => !this.#isOver() && this.left > 0;
    return {
      token: this.token,
      signal: this.#work.signal,
      get held() {
        return isHeld();
      },
      check: () => {
        if (!isHeld()) throw this.#loss ?? new KvdbError("lease_lost", "the lease is not held");
      },
    };
  }

  async #guard() {
    while (this.#expires && !this.#isOver()) await sleep(Math.min(NAP_MAX_MS, this.left), this.#over.signal);
  }

  /** @param {Subject} subject */
  async #renew({ renew, accept }) {
    while (!this.#isOver()) {
      const pause = (this.ttl * 1000) / 3 - this.since();
      if (pause > 0) {
        await sleep(Math.min(NAP_MAX_MS, pause), this.#over.signal);
        continue;
      }
      const since = stopwatch();
      try {
        if (!(await renew(this.#patient.signal).complete(accept))) this.lose("the lock has another holder");
        // A late response does not bring back a lease that the caller may have seen expire.
        else if (!this.#isOver()) this.since = since;
      } catch (error) {
        if (!this.#isOver()) this.lose(Object(error).message, error);
      }
    }
  }
}

/**
 * @template T
 * @param {Endpoint} endpoint
 * @param {number} deadline
 * @param {LockOptions} options
 * @param {(lease: Lease) => T} work
 */
export function holdLock(endpoint, deadline, options, work) {
  const keeper = new Keeper(endpoint, deadline, options);
  const [{ ttl }, { signal }] = [keeper, options];
  const [left, body] = [patience(options.wait), toBytes(options.value ?? "")];

  /** @param {KvdbResponse} response */
  function accept(response) {
    const { token, held } = parseWire(response.text());
    keeper.token = Number(token);
    return Boolean(held);
  }

  /** Never waits on the server, because a caller that gives up needs the token to leave the line. */
  async function join() {
    const [request, seconds] = [{ query: { ttl }, body, signal: keeper.patientSignal }, left()];
    const call = keeper.call(seconds ? "/join" : "/acquire", request, { deadline: keeper.grace(seconds) });
    return seconds ? call.complete(accept) : call.complete(accept).catch(dropPlace);
  }

  async function awaitTurn() {
    const wait = Math.round(1000 * Math.min(left(), ttl / 3, WAIT_MAX));
    const request = { query: { token: keeper.token, wait: wait / 1000 }, signal };
    const call = keeper.call("/renew", request, { wait, deadline: keeper.grace(left()), readOnly: true });
    return call.complete(accept).catch(dropPlace);
  }

  /**
   * After a conflict, the caller has no place. One that has expired, as during an outage, is taken again.
   * @param {unknown} error
   */
  function dropPlace(error) {
    if (Object(error).code !== "conflict") throw error;
    keeper.token = 0;
    return false;
  }

  async function acquire() {
    for (let stale = 0; stale < STALE_GRANTS_MAX; ) {
      keeper.since = stopwatch();
      const hadPlace = Boolean(keeper.token);
      if (await (hadPlace ? awaitTurn() : join())) {
        if (keeper.since() < ttl * 500) return;
        stale++;
      } else if ((keeper.token || !hadPlace) && !left()) {
        throw new KvdbError("timeout", "the lock is still held by another", { reason: "lock_held" });
      }
    }
    throw new KvdbError("timeout", "the responses take more than half of the lock's `ttl`: raise it");
  }

  /** @param {AbortSignal} signal */
  function renew(signal) {
    return keeper.call("/renew", { query: { token: keeper.token }, signal }, { deadline: Infinity, readOnly: true });
  }

  async function release() {
    const call = keeper.call("/release", { query: { token: keeper.token } }, { deadline: keeper.grace() });
    const released = await call.complete((response) => parseWire(response.text()).released);
    if (!released) keeper.lose("the lock was gone when it was released");
  }

  return keeper.hold({ expires: true, acquire, accept, renew, release }, work);
}

/**
 * Each renewal writes the key again, which restores it after an outage.
 * @template T
 * @param {Endpoint} endpoint
 * @param {number} deadline
 * @param {Uint8Array} body
 * @param {RegisterOptions} options
 * @param {(lease: Lease) => T} work
 */
export function holdKey(endpoint, deadline, body, options, work) {
  const keeper = new Keeper(endpoint, deadline, options);
  const write = { method: "PUT", query: { ttl: keeper.ttl }, headers: { "content-type": options.type }, body };
  let version = 0;

  /** @param {KvdbResponse} response */
  function accept({ headers }) {
    version = versionOf(headers);
    keeper.token ||= version;
    return true;
  }

  async function acquire() {
    await keeper.call("", { ...write, signal: keeper.patientSignal }).complete(accept);
  }

  /** @param {AbortSignal} signal */
  function renew(signal) {
    return keeper.call("", { ...write, signal }, { deadline: Infinity, readOnly: true });
  }

  async function release() {
    // A successor may have written the same key.
    const request = { method: "DELETE", headers: { "if-match": `"${version}"` } };
    await keeper.call("", request, { deadline: keeper.grace() }).complete(() => {});
  }

  return keeper.hold({ expires: false, acquire, accept, renew, release }, work);
}
