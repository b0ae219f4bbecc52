// Tells a silent node from a slow call, by probing the nodes while a response is overdue.
// Time is counted in ticks, so that a suspended process or a blocked event loop is not blamed on the node.

export const TICK_MS = 100;
/** The pause before each round of probes. */
const PAUSE_TICKS = 10;
/** Enough for a new TLS connection at a round trip of 300 ms, with one lost packet. */
const SILENT_TICKS = 20;
const ROUND_TICKS = 50;
/** `stride` ticks are counted at a time, and the other nodes are probed at the tick `othersAt`. */
const CALL = { pause: PAUSE_TICKS, stride: 1, othersAt: 0 };
/** An open stream is usually quiet. It probes the other nodes only if its own is slow to respond. */
export const STREAM = { pause: 40, stride: 5, othersAt: 5 };
/** On a thin link, a probe would wait behind the request's body. */
const BODY_BYTES_PER_TICK = 3200;

/** A request for `/livez` without credentials. */
class Probe {
  started = performance.now();
  /** A refused connection is not silence: a node that shuts down still finishes its calls. */
  isSilent = true;
  isServing = false;
  #controller = new AbortController();

  /** @param {string} url */
  constructor(url) {
    this.url = url;
    this.#run();
  }

  abort() {
    this.#controller.abort();
  }

  async #run() {
    const { signal } = this.#controller;
    const timer = setTimeout(() => this.abort(), ROUND_TICKS * TICK_MS);
    try {
      /** @type {RequestInit} */
      const init = { signal, cache: "no-store", credentials: "omit", redirect: "manual" };
      const response = await fetch(`${this.url}/livez`, init);
      [this.isSilent, this.isServing] = [false, response.status < 500];
      await response.body?.cancel();
    } catch {
      this.isSilent &&= signal.aborted;
    } finally {
      clearTimeout(timer);
    }
  }
}

/** Lets the calls of a client share about one probe per node and second. */
export class Probes {
  /** @type {Probe[]} */
  #recent = [];
  /** @type {Set<Monitor>} */
  #users = new Set();

  /**
   * @param {string} url
   * @param {Monitor} user
   */
  get(url, user) {
    const age = (/** @type {Probe} */ probe) => (performance.now() - probe.started) / TICK_MS;
    this.#users.add(user);
    this.#recent = this.#recent.filter((probe) => age(probe) < ROUND_TICKS);
    let probe = this.#recent.find((probe) => probe.url === url && age(probe) < PAUSE_TICKS);
    if (!probe) this.#recent.push((probe = new Probe(url)));
    return probe;
  }

  /**
   * Ends the probes with their last user, because they would keep the process running.
   * @param {Monitor} user
   */
  release(user) {
    if (this.#users.delete(user) && this.#users.size === 0) this.#recent.splice(0).forEach((probe) => probe.abort());
  }
}

/** Judges the node of one request. Another node must respond, to rule out a slow link at the client. */
export class Monitor {
  /** @type {string | undefined} Another node that has responded to a probe. */
  alternative;
  #probes;
  #urls;
  /** @type {Probe[]} */
  #round = [];
  /** Relative to the start of the round. */
  #ticks;
  #limit = SILENT_TICKS;

  /**
   * @param {Probes} probes
   * @param {string} url
   * @param {string[]} others
   * @param {number} size Bytes of the request's body.
   * @param {number} [wait] Milliseconds for which the server may hold the request back.
   */
  constructor(probes, url, others, size, wait = 0, pace = CALL) {
    this.pace = pace;
    this.#probes = probes;
    this.#urls = [url, ...others];
    this.#ticks = -pace.pause - Math.floor(size / BODY_BYTES_PER_TICK + wait / TICK_MS);
  }

  /**
   * Call it every `pace.stride` ticks. Returns true if the node is silent.
   * @param {boolean} isQueued True if a probe may be waiting for a free connection.
   */
  tick(isQueued) {
    const { pause, stride, othersAt } = this.pace;
    this.#ticks += stride;
    if (this.#ticks === 0) [this.#round, this.#limit] = [[this.#probes.get(this.#urls[0], this)], SILENT_TICKS];
    if (this.#ticks === othersAt && (!othersAt || this.#round[0].isSilent)) {
      this.#round.push(...this.#urls.slice(1).map((url) => this.#probes.get(url, this)));
    }
    const serving = this.#round.slice(1).find((probe) => probe.isServing)?.url;
    this.alternative = serving ?? this.alternative;
    if (this.#ticks <= 0) return false;
    if (isQueued || !this.#round[0].isSilent || this.#ticks >= ROUND_TICKS) this.#ticks = -pause;
    else if (!serving) this.#limit = Math.max(SILENT_TICKS, 2 * (this.#ticks + 1));
    return this.#ticks >= this.#limit;
  }

  close() {
    this.#probes.release(this);
  }
}
