// Node's transport. Its `fetch` spends most of its time on web streams and signals, and leaves HTTP to undici's global
// dispatcher. Calling that directly keeps the connections, TLS settings, proxies, mocks and tracing of `fetch`.
// Browsers load this file too, so it imports nothing from Node.
import { canDecompress, decompress } from "./decompress.js";

/** @typedef {import("./exchange.js").Transfer} Transfer */
/** @typedef {import("./exchange.js").Head} Head */
/** @typedef {{dispatch(options: object, handler: object): unknown}} Dispatcher */
/** @typedef {{toString(encoding: string): string}} Field A `Buffer` or a string. */

/** Where all copies of undici share their global dispatcher. The number is the version of the handler's methods. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.1");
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
    isNodesFetch = canDecompress() && Function.prototype.toString.call(fetch).includes("internal/deps/undici/undici");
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
  /** @type {((error: Error) => void) | undefined} */
  #cancel;
  /** @type {(() => void) | undefined} */
  #resume;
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
    this.#dispatcher.dispatch({ origin, path, method, headers, body, maxRedirections: 0 }, this);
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
    if (!this.#isComplete) this.#cancel?.(error);
    this.#isComplete = false;
    this.#wake?.();
    this.#decompressed?.return?.().catch(() => {});
  }

  /** @param {(error: Error) => void} cancel */
  onConnect(cancel) {
    // A request that was aborted while it waited for its connection must not be sent.
    if (this.#error) cancel(this.#error);
    else this.#cancel = cancel;
  }

  /**
   * @param {number} status
   * @param {(Field | Field[])[]} fields Names and values in turn.
   * @param {() => void} resume
   */
  onHeaders(status, fields, resume) {
    if (status < 200) return true;
    const headers = new Headers();
    for (let at = 0; at < fields.length; at += 2) {
      const [name, values] = [fields[at].toString("latin1"), fields[at + 1]];
      for (const value of Array.isArray(values) ? values : [values]) headers.append(name, value.toString("latin1"));
    }
    this.#head = { status, headers };
    this.#resume = resume;
    this.#wake?.();
    return true;
  }

  /** @param {Uint8Array} chunk */
  onData(chunk) {
    if (this.#error || chunk.length === 0) return true;
    this.#unread.push(chunk);
    this.#unreadBytes += chunk.length;
    this.#isPaused = this.#unreadBytes >= UNREAD_MAX;
    this.#wake?.();
    return !this.#isPaused;
  }

  onComplete() {
    this.#isComplete = !this.#error;
    this.#wake?.();
  }

  /** @param {unknown} cause */
  onError(cause) {
    this.#error ??= new Error("the request failed", { cause });
    this.#cancel = undefined;
    this.#wake?.();
  }

  async #readRaw() {
    while (this.#unread.length === 0 && !this.#isComplete) await this.#activity();
    const chunk = this.#unread.shift();
    this.#unreadBytes -= chunk?.length ?? 0;
    if (this.#isPaused && this.#unreadBytes === 0 && !this.#error) {
      this.#isPaused = false;
      this.#resume?.();
    }
    return chunk;
  }

  #activity() {
    if (this.#error) throw this.#error;
    return new Promise((resolve) => (this.#wake = resolve));
  }
}
