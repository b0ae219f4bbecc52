import { encodeQuery, mergeHeaders, randomId, toBytes, toLatin1 } from "./encoding.js";
import { Failure, KvdbError, errorDetail, failureOf } from "./errors.js";
import { Exchange } from "./exchange.js";
import { Monitor, STREAM, TICK_MS } from "./liveness.js";
import { sleep, stopwatch } from "./time.js";
import { KvdbResponse } from "./values.js";

/** @typedef {import("./errors.js").Applied} Applied */
/** @typedef {import("./exchange.js").Head} Head */

/**
 * @typedef {object} RequestOptions
 * @property {string} [method] Default: GET. Any other than GET and HEAD counts as a write.
 * @property {string} path Percent-encoded, with a leading slash.
 * @property {import("./encoding.js").Query} [query]
 * @property {Record<string, string | undefined>} [headers]
 * @property {import("./encoding.js").Value} [body]
 * @property {string} [key] Replaces the client's credential. An empty one sends none.
 * @property {string | null} [idempotencyKey] Default: a random one. Pass `null` for an endpoint that takes none, such
 *   as a dry run: the request is then retried only while it is certain that nothing was applied.
 * @property {AbortSignal} [signal]
 */

/**
 * @typedef {object} Traits
 * @property {string} [expect] A header without which a response is not from KVdb.
 * @property {number} [deadline] Replaces the client's.
 * @property {number} [timeout] Shortens the client's.
 * @property {number} [wait] For how long the server may hold the request back. It adds to the timeout and the deadline.
 * @property {number} [bytesMax] Lowers the size at which a response is `too_large`.
 * @property {boolean} [readOnly] True if the request writes nothing, or is safe to repeat without an idempotency key.
 * @property {boolean} [script] True if any status that a script sets is a result.
 * @property {"generated" | "supplied"} [lineKeys] For a batch: the origin of the idempotency keys in its body.
 * @property {boolean} [unattended] Also retries after the retention, so a duplicate must be harmless, and after any
 *   429 or status from 500.
 * @property {() => boolean} [stopped] Once it is true, the deadline is at most `GRACE_MS`.
 * @property {(error: KvdbError) => void} [onOutage] Called once if the failures outlast the client's deadline.
 * @property {() => boolean} [hasOverdueLease] While it is true, each attempt fails without being sent.
 * @property {number} [throttledPause] Replaces the pause after `rate_limited`.
 */

const REDIRECTS_MAX = 4;
const BACKOFF_MAX_MS = 1000;
/** Limits `Retry-After` for a call with a deadline of its own, which may be infinite. */
const RETRY_AFTER_MAX_MS = 60_000;
/** For how long a caller that is leaving still retries: enough for a failover. */
export const GRACE_MS = 5000;
/** A pause notices within this time that its deadline was shortened. */
const PAUSE_SLICE_MS = 250;
/** Seconds. A caller's own key is meant to outlive the process. */
const SUPPLIED_KEY_RETENTION = 86_400;
const RETENTION_LIMIT = /from 1 to (\d+)/;

/** One logical request: its attempts, and their combined outcome. */
export class Call {
  /** @type {Applied} The outcome of the failed attempts. It never returns to "no". */
  applied = "no";
  /** @type {Applied} The outcome of the current attempt, should it fail now. */
  #attempt = "no";
  /** @type {Exchange | undefined} */
  #exchange;
  #nodes;
  #request;
  #traits;
  /** @type {Map<string, string>} */
  #headers;
  #writes;
  /** Seconds for which the server is asked to keep the response; 0 without an idempotency key. */
  #retention = 0;
  #url = "";
  /** @type {Monitor | undefined} */
  #monitor;
  /** @type {Set<string>} These nodes get the whole timeout next time, so that a wrong verdict is not repeated. */
  #abandoned = new Set();
  #failures = 0;
  /** Consecutive failures that only another node could avoid. */
  #streak = 0;
  /** True after a redirect that a browser hid: either to the leader, or the response of a script that committed. */
  #hidden = false;
  #progressed = false;
  #reported = false;
  #sinceStart = stopwatch();
  #sinceSent = stopwatch();
  /** @type {(() => number) | undefined} Runs from the first attempt that may have been applied. */
  #sinceDoubt;

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {RequestOptions} request
   * @param {Traits} [traits]
   */
  constructor(nodes, request, traits = {}) {
    const { path, key = nodes.key, idempotencyKey } = request;
    if (!path.startsWith("/")) throw new KvdbError("invalid", "a path starts with a slash");
    const method = request.method?.toUpperCase() ?? "GET";
    this.#nodes = nodes;
    this.#request = { ...request, method };
    this.#traits = traits;
    this.#headers = mergeHeaders(
      { accept: "application/json" },
      nodes.headers,
      { authorization: key ? bearer(key) : undefined },
      request.headers ?? {},
      { "idempotency-key": idempotencyKey ?? undefined },
    );
    const supplied = this.#headers.has("idempotency-key");
    const reads = method === "GET" || method === "HEAD";
    if (reads && request.body !== undefined) throw new KvdbError("invalid", `a ${method} request has no body`);
    this.#writes = supplied || !(reads || traits.readOnly);
    if (this.#writes && !supplied && idempotencyKey !== null) this.#headers.set("idempotency-key", randomId());
    if (this.#headers.has("idempotency-key") || traits.lineKeys) {
      const minimum = supplied || traits.lineKeys === "supplied" ? SUPPLIED_KEY_RETENTION : 0;
      this.#retention = Math.max(minimum, Math.ceil(nodes.deadline / 500) + 60);
    }
  }

  /**
   * Retries until a whole response has arrived and `decode` accepts it.
   * @template T
   * @param {(response: KvdbResponse) => T} decode
   */
  async complete(decode) {
    const body = this.#request.body === undefined ? undefined : toBytes(this.#request.body);
    for (;;) {
      try {
        if (this.#traits.hasOverdueLease?.()) {
          throw new Failure("timeout", "a job's lease was not extended in time", { applied: "no", retry: "same-node" });
        }
        const { exchange, response } = await this.#reachLeader(body);
        const whole = await this.#read(exchange, response);
        const fromScript = this.#traits.script && response.headers.has("x-kvdb-applied") && !errorDetail(whole);
        if (fromScript || this.#succeeded(response)) return decode(whole);
        throw failureOf(whole, exchange.origin);
      } catch (error) {
        await this.recover(error);
      } finally {
        this.close();
      }
    }
  }

  /**
   * Makes one attempt at a streamed response.
   * @param {Uint8Array} [body]
   * @param {import("./encoding.js").Query} [moreQuery]
   */
  async open(body, moreQuery) {
    const { exchange, response, node } = await this.#reachLeader(body, moreQuery);
    if (!this.#succeeded(response)) throw failureOf(await this.#read(exchange, response), exchange.origin);
    if (!this.#writes) exchange.monitorRead = () => this.#startMonitor(node, exchange, 0, true);
    return exchange;
  }

  /**
   * Records a failed attempt and waits until the next one is due, or throws the final error.
   * @param {unknown} failure
   */
  async recover(failure) {
    this.close();
    if (!(failure instanceof Failure)) throw failure;
    this.applied = this.#combined(this.#writes ? (failure.applied ?? this.#attempt) : "no");
    const { unattended } = this.#traits;
    if (unattended && (failure.status === 429 || failure.status >= 500)) failure.retry = "until-deadline";
    if (!unattended && this.#writes && (this.applied !== "no" || this.#hidden)) this.#sinceDoubt ??= this.#sinceSent;
    if (this.#progressed) {
      [this.#sinceStart, this.#progressed] = [stopwatch(), false];
      this.#abandoned.clear();
      // A stream that keeps ending at once still backs off.
      if (this.#sinceSent() > BACKOFF_MAX_MS) this.#failures = 0;
    }
    this.#checkSignal();
    const limit = Number(failure.reason === "retention_invalid" && RETENTION_LIMIT.exec(failure.message)?.[1]);
    if (limit > 0 && limit < this.#retention) {
      this.#retention = this.#nodes.retentionMax = limit;
      if (this.#remaining > 0) return;
    }
    if (failure.retry === "never") throw this.#error(failure);
    // If a follower reports the failure, the next node in the list may be its silent leader.
    if (failure.code !== "rate_limited" && failure.retry !== "same-node") {
      this.#nodes.passOver(this.#url, this.#monitor?.alternative);
    }
    const pause = this.#pauseAfter(failure);
    this.#streak = failure.retry === "elsewhere" ? this.#streak + 1 : 0;
    // Two rounds, because the leader may change during one.
    if (this.#streak >= 2 * this.#nodes.urls.length || pause >= this.#remaining) throw this.#error(failure);
    if (!this.#reported && this.#sinceStart() > this.#nodes.deadline) {
      this.#reported = true;
      this.#traits.onOutage?.(this.#error(failure));
    }
    for (const paused = stopwatch(); paused() < pause && this.#remaining > 0; ) {
      await sleep(Math.max(0, Math.min(pause - paused(), PAUSE_SLICE_MS)), this.#request.signal);
      this.#checkSignal();
    }
    // The process may have been suspended meanwhile.
    if (this.#remaining <= 0) throw this.#error(failure);
  }

  /**
   * Every pause has jitter, so that callers that were rejected together do not return together.
   * @param {Failure} failure
   */
  #pauseAfter(failure) {
    const [{ deadline, throttledPause }, jitter] = [this.#traits, Math.random() / 2];
    if (failure.code === "rate_limited" && throttledPause) return throttledPause * (0.5 + jitter);
    const backoff = Math.min(BACKOFF_MAX_MS, 20 * 2 ** this.#failures++);
    const wait = deadline ? Math.min(failure.wait, RETRY_AFTER_MAX_MS) : failure.wait;
    return Math.max(backoff * (0.5 + jitter), wait + Math.max(0, Math.min(wait, this.#remaining - wait)) * jitter);
  }

  /** The current attempt stays open. */
  stopRetrying() {
    this.#traits = { ...this.#traits, deadline: -Infinity };
  }

  /** Leaves the retries to another call, at the next node. */
  giveWay() {
    this.stopRetrying();
    this.#nodes.passOver(this.#url, this.#monitor?.alternative);
  }

  /**
   * Chooses the node of an attempt, and returns the request's URL there.
   * @param {import("./encoding.js").Query} [moreQuery]
   */
  aim(moreQuery) {
    const { path, query } = this.#request;
    const search = encodeQuery({ ...query, ...moreQuery });
    this.#url = this.#nodes.current;
    this.#sinceSent = stopwatch();
    this.#monitor = undefined;
    return this.#url + path + (search && (path.includes("?") ? "&" : "?") + search);
  }

  get headers() {
    return this.#headers;
  }

  /**
   * Replaces the credential of later attempts.
   * @param {string} key
   */
  authorize(key) {
    mergeHeaders({ authorization: bearer(key) }).forEach((value, name) => this.#headers.set(name, value));
  }

  /** Notes that a stream has advanced, so that its next failure starts a new deadline. */
  progress() {
    this.#progressed = true;
  }

  close() {
    this.#exchange?.close();
  }

  /**
   * Sends the request, and follows redirects to the leader but no others.
   * @param {Uint8Array} [body]
   * @param {import("./encoding.js").Query} [moreQuery]
   */
  async #reachLeader(body, moreQuery) {
    const { method } = this.#request;
    const headers = new Map(this.#headers);
    this.#retention = Math.min(this.#retention, this.#nodes.retentionMax);
    if (this.#retention) headers.set("x-kvdb-idempotency-ttl", String(this.#retention));
    /** @type {import("./exchange.js").Outgoing} */
    const outgoing = { method, headers, body, redirect: "manual" };
    let url = this.aim(moreQuery);
    let node = this.#url;
    for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
      const { exchange, response } = await this.#send(node, url, outgoing);
      if (response.type === "opaqueredirect") {
        // Browsers hide a redirect's target. A batch is redirected only to the leader, so they may follow that.
        this.#hidden = !this.#traits.lineKeys;
        if (this.#hidden) throw hiddenRedirect();
        outgoing.redirect = "follow";
      } else if (response.status === 307 && response.headers.get("x-kvdb-applied") === "no") {
        url = leaderLocation(url, response);
        // The ticket in the location replaces the key.
        headers.delete("authorization");
        const leader = this.#nodes.prefer(url);
        [this.#url, node] = [leader ?? this.#url, leader ?? new URL(url).origin];
      } else {
        if (response.redirected) this.#url = this.#nodes.prefer(response.url ?? url) ?? this.#url;
        return { exchange, response, node };
      }
    }
    throw new Failure("no_leader", "the nodes disagree about the leader: try again", { applied: "no" });
  }

  /**
   * Aborts the exchange if its node is silent and the request can be retried. Returns a function that ends this.
   * @param {string} node
   * @param {Exchange} exchange
   * @param {number} size
   */
  #startMonitor(node, exchange, size, isStream = false) {
    const others = this.#nodes.others(node);
    // A caller's own `fetch` may queue a probe behind the request.
    if (this.#nodes.fetch || !others.length || (!isStream && this.#abandoned.has(node))) return undefined;
    if (this.#writes && !this.#retention) return undefined;
    const pace = isStream ? STREAM : undefined;
    const monitor = (this.#monitor = new Monitor(this.#nodes.probes, node, others, size, this.#traits.wait, pace));
    const timer = setInterval(() => {
      const safe = this.#writes ? this.#retention * 500 - this.#sinceSent() : Infinity;
      if (!monitor.tick(exchange.isCrowded)) return;
      // A stream's deadline starts only with its failure.
      if (!isStream && Math.min(this.#remaining, safe) <= BACKOFF_MAX_MS) return;
      this.#abandoned.add(node);
      exchange.close();
    }, TICK_MS * monitor.pace.stride);
    return () => {
      clearInterval(timer);
      monitor.close();
    };
  }

  /**
   * @param {string} node
   * @param {string} url
   * @param {import("./exchange.js").Outgoing} outgoing
   */
  async #send(node, url, outgoing) {
    this.close();
    this.#attempt = "no";
    this.#checkSignal();
    if (this.#remaining <= 0) throw new Failure("timeout", "the deadline passed before the request was sent");
    const exchange = (this.#exchange = new Exchange(url, this.#nodes.fetch, this.#request.signal));
    if (this.#writes) this.#attempt = "unknown";
    const stopMonitor = this.#startMonitor(node, exchange, outgoing.body?.length ?? 0);
    const timeout = this.#timeout + (this.#traits.wait ?? 0);
    const response = await exchange.send(outgoing, timeout).finally(stopMonitor);
    const applied = response.headers.get("x-kvdb-applied");
    if (applied === "yes" || applied === "no") this.#attempt = applied;
    return { exchange, response };
  }

  /**
   * @param {Exchange} exchange
   * @param {Head} response
   */
  async #read(exchange, { status, headers }) {
    const body = await exchange.bytes(this.#timeout, this.#traits.bytesMax);
    return new KvdbResponse(status, headers, body, this.#combined(this.#attempt));
  }

  /** @param {Head} response */
  #succeeded({ status, headers }) {
    const expected = this.#writes ? "x-kvdb-applied" : this.#traits.expect;
    const accepted = (status >= 200 && status < 300) || status === 304 || (status < 400 && this.#attempt === "yes");
    return accepted && (!expected || headers.has(expected));
  }

  /** @param {Applied} applied */
  #combined(applied) {
    return applied === "no" || this.applied === "yes" ? this.applied : applied;
  }

  get #timeout() {
    return Math.min(this.#nodes.timeout, this.#traits.timeout ?? Infinity);
  }

  /** Milliseconds left for attempts. Half of the retention is a margin for requests in transit and for clock skew. */
  get #remaining() {
    const safe = this.#sinceDoubt ? this.#retention * 500 - this.#sinceDoubt() : Infinity;
    const { deadline = this.#nodes.deadline, wait = 0, stopped } = this.#traits;
    return Math.min(Math.min(deadline, stopped?.() ? GRACE_MS : Infinity) + wait - this.#sinceStart(), safe);
  }

  #checkSignal() {
    if (this.#request.signal?.aborted) throw this.#error(new Failure("aborted", "the call was aborted"));
  }

  /** @param {Failure} failure */
  #error({ code, reason, message, status, response }) {
    // A script runs only if there is no recorded response, so a hidden one was not the script's.
    const doubt = this.#writes && this.#hidden && !code.startsWith("script_");
    const applied = this.#combined(doubt ? "unknown" : "no");
    return new KvdbError(code, message, { reason, status, applied, response });
  }
}

/**
 * @param {string} from
 * @param {Head} response
 */
function leaderLocation(from, response) {
  const location = response.headers.get("location") ?? "";
  const allowed = from.startsWith("https:") ? /^https:\/\// : /^https?:\/\//;
  if (allowed.test(location) && URL.canParse(location)) return location;
  const message = "the leader's URL is invalid or lacks TLS: fix --advertise, or use --script-routing forward";
  throw new Failure("redirect", message, { status: 307, retry: "elsewhere" });
}

/** @param {string} key */
function bearer(key) {
  return `Bearer ${toLatin1(toBytes(key))}`;
}

function hiddenRedirect() {
  const message =
    "browsers hide redirects: list every node in `urls` or use --script-routing forward, " +
    "and call a script that redirects with `batch`";
  return new Failure("redirect", message, { applied: "no", retry: "elsewhere" });
}
