// Node's transport. Its `fetch` spends most of its time on web streams and signals, and leaves HTTP to undici's global
// dispatcher. Calling that directly keeps the connections, TLS settings, proxies, mocks and tracing of `fetch`.
// Browsers load this file too, so it imports nothing from Node.
import { decompress } from "./decompress.js";

/** @typedef {import("./exchange.js").Transfer} Transfer */
/** @typedef {import("./exchange.js").Head} Head */
/** @typedef {{dispatch(options: object, handler: object): unknown}} Dispatcher */
/** @typedef {{abort(reason: Error): void, pause(): void, resume(): void}} Controller */

/** Where all copies of undici share their global dispatcher. The number is the version of the handler's methods. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.2");
/** Unread bytes at which the connection stops reading. */
const UNREAD_MAX = 64 << 10;

/** @type {unknown} */
let lastFetch;
let isNodesFetch = false;

/** Returns the dispatcher that the global `fetch` would use, or undefined if that is not Node's own function. */
export function globalDispatcher() {
  if (fetch !== lastFetch) {
    lastFetch = fetch;
    // A mock may be older than this module, so only the source tells. That of a wrapper or a `Proxy` differs.
    isNodesFetch = Function.prototype.toString.call(fetch).includes("internal/deps/undici/undici");
    // Node creates the dispatcher when it first needs undici.
    if (isNodesFetch) new Headers();
  }
  return isNodesFetch ? /** @type {Dispatcher | undefined} */ (Reflect.get(globalThis, GLOBAL_DISPATCHER)) : undefined;
}

/**
 * It is also the handler of its request: undici calls the methods that begin with `on`.
 * @implements {Transfer}
 */
export class DispatchTransfer {
  #dispatcher;
  /** @type {Head | undefined} */
  #head;
  /** @type {Uint8Array[]} */
  #unread = [];
  #unreadBytes = 0;
  #isPaused = false;
  #isComplete = false;
  /** @type {Error | undefined} */
  #error;
  /** @type {AsyncIterator<Uint8Array, void> | undefined} */
  #decompressed;
  /** @type {Controller | undefined} */
  #controller;
  /** @type {((value?: undefined) => void) | undefined} */
  #wake;

  /** @param {Dispatcher} dispatcher */
  constructor(dispatcher) {
    this.#dispatcher = dispatcher;
  }

  /**
   * @param {import("./exchange.js").Target} target
   * @param {import("./exchange.js").Outgoing} request
   */
  async send({ origin, path }, { method, headers: given, body }) {
    // As `fetch` does. Some firewalls reject a request without an agent, and a part of a gzip stream is useless.
    /** @type {Record<string, string>} */
    const headers = { "user-agent": "node", "accept-encoding": given.has("range") ? "identity" : "gzip, deflate" };
    for (const [name, value] of given) if (name !== "host") headers[name] = value;
    // In HTTP/2, a timeout would end only its stream, and the next attempt would use the same dead connection.
    this.#dispatcher.dispatch({ origin, path, method, headers, body, maxRedirections: 0, allowH2: false }, this);
    while (!this.#head) await this.#activity();
    const codings = this.#head.headers.get("content-encoding");
    if (codings) this.#decompressed = decompress(() => this.#readRaw(), codings);
    return this.#head;
  }

  read() {
    return this.#decompressed?.next().then(({ value }) => value ?? undefined) ?? this.#readRaw();
  }

  abort() {
    const error = new Error("aborted");
    [this.#unread, this.#error] = [[], error];
    if (!this.#isComplete) this.#controller?.abort(error);
    this.#isComplete = false;
    this.#wake?.();
    this.#decompressed?.return?.().catch(() => {});
  }

  /** @param {Controller} controller */
  onRequestStart(controller) {
    // A request that was aborted while it waited for its connection must not be sent.
    if (this.#error) controller.abort(this.#error);
    else this.#controller = controller;
  }

  /**
   * @param {Controller} _controller
   * @param {number} status
   * @param {Record<string, string | string[]>} fields
   */
  onResponseStart(_controller, status, fields) {
    if (status < 200) return;
    const headers = new Headers();
    for (const [name, values] of Object.entries(fields)) {
      for (const value of Array.isArray(values) ? values : [values]) headers.append(name, value);
    }
    this.#head = { status, headers };
    this.#wake?.();
  }

  /**
   * @param {Controller} controller
   * @param {Uint8Array} chunk
   */
  onResponseData(controller, chunk) {
    if (this.#error || chunk.length === 0) return;
    this.#unread.push(chunk);
    this.#unreadBytes += chunk.length;
    if (this.#unreadBytes >= UNREAD_MAX) {
      this.#isPaused = true;
      controller.pause();
    }
    this.#wake?.();
  }

  onResponseEnd() {
    this.#isComplete = !this.#error;
    this.#wake?.();
  }

  /**
   * @param {Controller | undefined} _controller
   * @param {unknown} cause
   */
  onResponseError(_controller, cause) {
    this.#error ??= new Error("the request failed", { cause });
    this.#controller = undefined;
    this.#wake?.();
  }

  async #readRaw() {
    while (this.#unread.length === 0 && !this.#isComplete) await this.#activity();
    const chunk = this.#unread.shift();
    this.#unreadBytes -= chunk?.length ?? 0;
    if (this.#isPaused && this.#unreadBytes === 0 && !this.#error) {
      this.#isPaused = false;
      this.#controller?.resume();
    }
    return chunk;
  }

  #activity() {
    if (this.#error) throw this.#error;
    return new Promise((resolve) => (this.#wake = resolve));
  }
}
