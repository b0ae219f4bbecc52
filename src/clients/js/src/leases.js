// The lease loop behind `lock`, `register` and `work`.
// A lease counts from the first attempt of the call that granted or renewed it, because a retry may get a recorded
// response. Whether it is still valid depends only on the local clock, so a silent network cannot delay that verdict.
import { GRACE_MS } from "./call.js";
import { parseWire, toBytes } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { KEEPERS, onAbort, patience, sleep, stopwatch } from "./time.js";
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
 * @property {boolean} [unattended] The wait outlasts outages.
 * @property {AbortSignal} [signal] Ends the wait. A lock that is held is released only when the function ends.
 */

/** @typedef {{ttl?: number, type?: string, signal?: AbortSignal}} RegisterOptions `ttl` is in seconds. Default: 15. */

/**
 * What differs between a lock, a key and a job.
 * @typedef {object} Subject
 * @property {boolean} expires Whether the lease is lost for good at its deadline.
 * @property {() => Promise<void>} acquire
 * @property {(response: KvdbResponse) => boolean} accept Records a response. Returns true if the lease is held.
 * @property {(signal: AbortSignal, traits: import("./call.js").Traits) => Call} renew
 * @property {boolean} [revives] True if a renewal would undo a release, which must therefore wait for it.
 * @property {(error: unknown) => boolean} [excuses] True if this rejection ends the lease without a loss.
 * @property {() => Promise<void>} release
 */

const TTL_DEFAULT = 15;
const TTL_MAX = 86_400;
/** A waiter that has died blocks the line for at most these seconds. */
const PLACE_TTL_MAX = 15;
/** The part of the TTL that a holder may use. The rest is its time to stop, and covers the drift of clocks. */
const USABLE = 0.9;
/** With less, no attempt would succeed on a slow link. */
const ATTEMPT_MIN_MS = 1000;
/** Timers stop while the machine sleeps, so the clock is read at least this often. */
const NAP_MAX_MS = 1000;
const STALE_GRANTS_MAX = 3;
const THROTTLED_PAUSE_MIN_MS = 100;

/** @param {number} ttl */
export function checkTtl(ttl) {
  if (!Number.isInteger(ttl) || ttl < 1 || ttl > TTL_MAX) {
    throw new KvdbError("invalid", "`ttl` is a whole number of seconds, from 1 to a day");
  }
}

/** Returns `HOST:PID`, by which an operator finds the owner of a place. A browser has neither. */
function processName() {
  const { process } = Object(globalThis);
  if (!process?.pid) return undefined;
  try {
    // An import of `node:os` would break bundlers.
    const host = process.getBuiltinModule?.("node:os").hostname() ?? process.env.HOSTNAME ?? "";
    return `${host.slice(0, 64)}:${process.pid}`;
  } catch {
    // The runtime may deny access to the name.
    return `:${process.pid}`;
  }
}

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
  /** @type {Call | undefined} The latest renewal, until it ends. */
  #renewal;
  #endpoint;
  #deadline;
  #signal;

  /**
   * @param {Endpoint} endpoint
   * @param {number} deadline The client's.
   * @param {{ttl?: number, signal?: AbortSignal}} options
   */
  constructor(endpoint, deadline, { ttl = TTL_DEFAULT, signal }) {
    checkTtl(ttl);
    this.ttl = ttl;
    this.#endpoint = endpoint;
    this.#deadline = deadline;
    this.#signal = signal;
  }

  /** In milliseconds. */
  get left() {
    return this.ttl * 1000 * USABLE - this.since();
  }

  get isOverdue() {
    return !this.#loss && this.since() > this.ttl * 500;
  }

  get loss() {
    return this.#loss;
  }

  get patientSignal() {
    return this.#patient.signal;
  }

  /**
   * Limits each attempt to the time in which a grant is of use.
   * @type {Endpoint}
   */
  call(path, request, traits) {
    const timeout = this.#loss ? this.grace() : Math.max(this.ttl * 500, ATTEMPT_MIN_MS);
    return this.#endpoint(path, request, { timeout, ...traits });
  }

  /** Returns the deadline of a call that is wanted for some more seconds. */
  grace(seconds = 0) {
    // After a loss, the cluster is probably unreachable, and the caller is waiting for its error.
    return Math.min(this.#deadline, this.#loss ? ATTEMPT_MIN_MS : seconds * 1000 + GRACE_MS);
  }

  /**
   * @param {string} why
   * @param {unknown} [cause]
   */
  lose(why, cause) {
    const { reason } = Object(cause);
    this.#loss ??= Object.assign(new KvdbError("lease_lost", `the lease is lost: ${why}`, { reason }), { cause });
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
    const unsubscribe = onAbort(this.#signal, abort);
    try {
      await subject.acquire();
      this.#checkSignal();
      loops = Promise.all([this.#renew(subject), this.#guard()]);
      result = await work(this.#lease());
    } catch (error) {
      const { name, code } = Object(error);
      throw (name === "AbortError" || code === "aborted") && this.#loss ? this.#loss : error;
    } finally {
      unsubscribe();
      // A lease that has run out counts as lost.
      if (loops) this.#isOver();
      this.#over.abort();
      if (subject.revives) this.#startGrace();
      else this.#patient.abort();
      await loops;
      clearTimeout(this.#graceTimer);
      // The server may have renewed even a lost lease. If this fails, the lease expires.
      if (this.token) await subject.release().catch(() => {});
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

  /**
   * Runs each renewal beside the earlier ones, whose node may be slow or dead.
   * @param {Subject} subject
   */
  async #renew(subject) {
    const ttl = this.ttl * 1000;
    // At the pace of `Retry-After`, a bucket's other callers would use up its whole rate.
    const throttledPause = Math.min(Math.max(ttl / 60, THROTTLED_PAUSE_MIN_MS), NAP_MAX_MS);
    const traits = { deadline: Infinity, timeout: ttl, readOnly: true, throttledPause };
    /** @type {Set<Promise<void>>} */
    const attempts = new Set();
    let since = this.since;
    KEEPERS.add(this);
    while (!this.#isOver()) {
      // Once the lease has run out, there is no hurry, and the latest renewal retries alone.
      const spacing = this.#renewal ? ttl / 6 - (this.left > 0 ? since() : 0) : 0;
      const pause = Math.max(ttl / 3 - this.since(), spacing);
      if (pause > 0) {
        await sleep(Math.min(NAP_MAX_MS, pause), this.#over.signal);
        continue;
      }
      this.#renewal?.giveWay();
      [since, this.#renewal] = [stopwatch(), subject.renew(this.#patient.signal, traits)];
      const attempt = this.#completeRenewal(subject, this.#renewal, since).finally(() => attempts.delete(attempt));
      attempts.add(attempt);
    }
    KEEPERS.delete(this);
    this.#renewal?.stopRetrying();
    await Promise.all(attempts);
  }

  /**
   * @param {Subject} subject
   * @param {Call} call
   * @param {() => number} since
   */
  async #completeRenewal({ accept, excuses }, call, since) {
    try {
      const held = await call.complete(accept);
      // A late response does not bring back a lease that the caller may have seen expire.
      if (this.#isOver()) return;
      if (!held) this.lose("the lock has another holder");
      else if (since() < this.since()) this.since = since;
    } catch (error) {
      if (this.#isOver() || (call !== this.#renewal && Object(error).code !== "conflict")) return;
      if (excuses?.(error)) this.#over.abort();
      else this.lose(Object(error).message, error);
    } finally {
      if (call === this.#renewal) this.#renewal = undefined;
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
  const [{ ttl }, { signal, unattended }] = [keeper, options];
  const [left, body] = [patience(options.wait), toBytes(options.value ?? "")];
  const waiting = () => ({ unattended, deadline: unattended ? left() * 1000 + GRACE_MS : keeper.grace(left()) });
  /** The TTL that the server has for the place. */
  let placeTtl = ttl;

  /** @param {KvdbResponse} response */
  function accept(response) {
    const { token, held } = parseWire(response.text());
    keeper.token = Number(token);
    return Boolean(held);
  }

  /** Never waits on the server, because a caller that gives up needs the token to leave the line. */
  async function join() {
    const seconds = left();
    [keeper.since, placeTtl] = [stopwatch(), seconds ? Math.min(ttl, PLACE_TTL_MAX) : ttl];
    const request = { query: { client: processName(), ttl: placeTtl }, body, signal: keeper.patientSignal };
    const call = keeper.call(seconds ? "/join" : "/acquire", request, waiting());
    return seconds ? call.complete(accept) : call.complete(accept).catch(dropPlace);
  }

  /**
   * A waiter sends no `ttl`, with which a delayed request could shorten the lease after the grant.
   * @param {number} [ttl]
   */
  async function awaitTurn(ttl) {
    keeper.since = stopwatch();
    const wait = ttl ? 0 : Math.round(1000 * Math.min(left(), placeTtl / 3));
    const request = { query: { token: keeper.token, ttl, wait: wait / 1000 }, signal };
    const call = keeper.call("/renew", request, { ...waiting(), wait, readOnly: true });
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
    while (!(await awaitGrant())) {
      if (!(unattended && left())) {
        throw new KvdbError("timeout", "the responses take more than half of the lock's `ttl`: raise it");
      }
      // The next in line may have a better connection.
      await leave().catch(() => {});
      keeper.token = 0;
    }
  }

  /** Returns false if the grants keep arriving too late. */
  async function awaitGrant() {
    for (let stale = 0; stale < STALE_GRANTS_MAX; ) {
      let hadPlace = Boolean(keeper.token);
      let held = await (hadPlace ? awaitTurn() : join());
      if (held && placeTtl < ttl) {
        [hadPlace, placeTtl] = [true, ttl];
        held = await awaitTurn(ttl);
      }
      if (held) {
        if (keeper.since() < ttl * 500) return true;
        stale++;
      } else if ((keeper.token || !hadPlace) && !left()) {
        throw new KvdbError("timeout", "the lock is still held by another", { reason: "lock_held" });
      }
    }
    return false;
  }

  /** @type {Subject["renew"]} */
  const renew = (signal, traits) => endpoint("/renew", { query: { token: keeper.token }, signal }, traits);

  function leave() {
    const call = keeper.call("/release", { query: { token: keeper.token } }, { deadline: keeper.grace() });
    return call.complete((response) => parseWire(response.text()).released);
  }

  async function release() {
    if (!(await leave())) keeper.lose("the lock was gone when it was released");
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
    version = Math.max(version, versionOf(headers));
    keeper.token ||= version;
    return true;
  }

  async function acquire() {
    await keeper.call("", { ...write, signal: keeper.patientSignal }).complete(accept);
  }

  /** @type {Subject["renew"]} */
  const renew = (signal, traits) => endpoint("", { ...write, signal }, traits);

  async function release() {
    // A successor may have written the same key.
    const request = { method: "DELETE", headers: { "if-match": `"${version}"` } };
    await keeper.call("", request, { deadline: keeper.grace() }).complete(() => {});
  }

  return keeper.hold({ expires: false, revives: true, acquire, accept, renew, release }, work);
}

/**
 * A receipt is valid until another worker takes its job, so extensions continue after an outage.
 * @param {Endpoint} queue
 * @param {{ttl: number, signal: AbortSignal}} options
 * @param {import("./coordination.js").Delivery} delivery
 * @param {(lease: Lease) => unknown} work
 */
export function holdJob(queue, { ttl, signal }, { job: { receipt }, since }, work) {
  const keeper = new Keeper(queue, Infinity, { ttl, signal });
  keeper.since = since;
  let isSettled = false;
  // Nobody can take the job during its lease, so the handler has used the receipt, as in a script.
  const excuses = (/** @type {unknown} */ error) => (isSettled = Object(error).code === "conflict" && keeper.left > 0);

  /** @type {Subject["renew"]} */
  function renew(signal, traits) {
    return queue("/extend", { query: { receipt, ttl }, signal }, { ...traits, unattended: true });
  }

  /** @param {Call} call Acknowledges or returns the job. */
  async function settle(call) {
    try {
      if (!isSettled && !keeper.loss) await call.complete(() => {});
    } catch (error) {
      if (excuses(error)) return;
      if (Object(error).code === "conflict") keeper.lose(Object(error).message, error);
      throw keeper.loss ?? error;
    }
  }

  const nothing = async () => {};
  const subject = { expires: false, acquire: nothing, accept: () => true, renew, excuses, release: nothing };
  // The other half of the lease is a margin for a take that is already on its way.
  const isOverdue = () => !isSettled && keeper.isOverdue;
  return { done: keeper.hold(subject, work), settle, isOverdue };
}
