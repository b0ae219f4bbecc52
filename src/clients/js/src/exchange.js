import { DispatchTransfer, globalDispatcher } from "./dispatch.js";
import { toText } from "./encoding.js";
import { Failure } from "./errors.js";
import { FetchTransfer } from "./fetch.js";
import { onAbort, shareEventLoop, startTimer } from "./time.js";

/** @typedef {{url: string, origin: string, path: string}} Target `path` includes the query. */
/** @typedef {"manual" | "follow"} Redirect Only browsers have to follow one themselves. */
/** @typedef {{method: string, headers: Map<string, string>, body?: Uint8Array, redirect: Redirect}} Outgoing */
/** @typedef {{status: number, headers: Headers, type?: string, redirected?: boolean, url?: string}} Head */

/**
 * @typedef {object} Transfer Moves the bytes of one request and its response. An error's `cause` has Node's `code`.
 * @property {(target: Target, request: Outgoing) => Promise<Head>} send
 * @property {() => Promise<Uint8Array | undefined>} read Returns undefined at the end of the body.
 * @property {() => void} abort Makes the current and every later wait fail.
 */

/** Maximum bytes of a buffered response, line or watch event. */
export const BUFFER_MAX = 256 << 20;

// Node names the cause of a network error. Browsers do not, so there every one leaves the outcome unknown.
const NOT_CONNECTED = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
const UNTRUSTED = /^(UNABLE_TO_|CERT_|ERR_TLS_CERT_|(DEPTH_ZERO_)?SELF_SIGNED_CERT)/;

/** A browser's limit for each origin over HTTP/1.1. */
const BROWSER_CONNECTIONS = 6;
/** @type {Set<Exchange> | undefined} The exchanges of all clients, in browsers only. */
const OPEN = "document" in globalThis || "importScripts" in globalThis ? new Set() : undefined;

/** @param {number} bytes */
export function checkSize(bytes, max = BUFFER_MAX) {
  if (bytes <= max) return;
  const message = `the response exceeds ${max >> 20} MiB: use a longer prefix or a smaller page`;
  throw new Failure("too_large", message, { retry: "never" });
}

/** One HTTP request and its response. Each wait for the network has a timeout. */
export class Exchange {
  /** @type {Transfer} */
  #transfer;
  #abort = () => {
    if (this.#aborted) return;
    this.#aborted = true;
    this.#transfer.abort();
  };
  #unsubscribe;
  #aborted = false;
  #finished = false;
  /** The response's `Content-Type`. */
  contentType = "";
  /** @type {(() => (() => void) | undefined) | undefined} Monitors one read, and returns a function that ends this. */
  monitorRead;

  /**
   * @param {string} url
   * @param {import("./nodes.js").ClientOptions["fetch"]} custom
   * @param {AbortSignal} [signal]
   */
  constructor(url, custom, signal) {
    const { origin, pathname, search } = new URL(url);
    this.url = url;
    this.origin = origin;
    this.path = pathname + search;
    const dispatcher = custom ? undefined : globalDispatcher();
    this.#transfer = dispatcher ? new DispatchTransfer(dispatcher) : new FetchTransfer(custom ?? fetch);
    this.#unsubscribe = onAbort(signal, this.#abort);
    OPEN?.add(this);
  }

  /** True if a browser may hold back another request to the same origin. */
  get isCrowded() {
    let count = 0;
    for (const { origin } of OPEN ?? []) if (origin === this.origin && ++count >= BROWSER_CONNECTIONS) return true;
    return false;
  }

  /**
   * @param {Outgoing} request
   * @param {number} timeout
   */
  async send(request, timeout) {
    const head = await this.#wait(this.#transfer.send(this, request), timeout);
    this.contentType = head.headers.get("content-type") ?? "";
    return head;
  }

  /** @param {number} timeout */
  async #read(timeout) {
    const stopMonitor = this.monitorRead?.();
    const chunk = await this.#wait(this.#transfer.read(), timeout, stopMonitor);
    this.#finished = !chunk;
    return chunk;
  }

  /**
   * @param {number} timeout
   * @param {number} [max]
   */
  async bytes(timeout, max) {
    const chunks = [];
    let size = 0;
    for (let chunk; (chunk = await this.#read(timeout)); ) {
      checkSize((size += chunk.length), max);
      chunks.push(chunk);
    }
    return concat(chunks, size);
  }

  /**
   * Yields complete lines. One that was cut off is dropped.
   * @param {number} timeout
   * @param {boolean} [readsAhead] If true, the lines that arrived together are yielded without a pause.
   */
  async *lines(timeout, readsAhead) {
    /** @type {Uint8Array[]} */
    let parts = [];
    let size = 0;
    for (let chunk; (chunk = await this.#read(timeout)); ) {
      for (let end; (end = chunk.indexOf(10)) >= 0; chunk = chunk.subarray(end + 1)) {
        yield toText(concat([...parts, chunk.subarray(0, end)], size + end));
        [parts, size] = [[], 0];
        if (!readsAhead) await shareEventLoop();
      }
      checkSize((size += chunk.length));
      parts.push(chunk);
    }
  }

  close() {
    OPEN?.delete(this);
    this.#unsubscribe();
    if (!this.#finished) this.#abort();
  }

  /**
   * @template T
   * @param {Promise<T>} pending
   * @param {number} timeout
   * @param {() => void} [onEnd]
   */
  async #wait(pending, timeout, onEnd) {
    const timer = startTimer(this.#abort, timeout);
    try {
      return await pending;
    } catch (error) {
      if (this.#aborted) throw new Failure("timeout", `${this.origin} did not respond in time`);
      throw networkFailure(this.origin, error);
    } finally {
      clearTimeout(timer);
      onEnd?.();
    }
  }
}

/**
 * Reports only the error's code, because its message may quote the URL with a ticket.
 * @param {string} origin
 * @param {unknown} error
 */
function networkFailure(origin, error) {
  const code = String(Object(error).cause?.code ?? "network error");
  if (UNTRUSTED.test(code)) {
    const message = `the certificate of ${origin} is not trusted (${code}): check its names and your CA certificates`;
    return new Failure("tls", message, { applied: "no", retry: "elsewhere" });
  }
  const message = `the connection to ${origin} failed (${code}): check the address, the node and the TLS settings`;
  return new Failure("connection", message, { applied: NOT_CONNECTED.test(code) ? "no" : undefined });
}

/**
 * @param {Uint8Array[]} chunks
 * @param {number} size
 */
function concat(chunks, size) {
  const bytes = new Uint8Array(size);
  let at = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, at);
    at += chunk.length;
  }
  return bytes;
}
