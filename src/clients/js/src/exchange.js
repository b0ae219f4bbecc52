import { toText } from "./encoding.js";
import { Failure } from "./errors.js";
import { onAbort, shareEventLoop, startTimer } from "./time.js";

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
export function checkSize(bytes) {
  if (bytes <= BUFFER_MAX) return;
  const message = `the response exceeds ${BUFFER_MAX >> 20} MiB: use a longer prefix or a smaller page`;
  throw new Failure("too_large", message, { retry: "never" });
}

/** One HTTP request and its response. Each wait for the network has a timeout. */
export class Exchange {
  #controller = new AbortController();
  #abort = () => this.#controller.abort();
  #unsubscribe;
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;
  #finished = false;
  /** The response's `Content-Type`. */
  contentType = "";
  /** @type {(() => (() => void) | undefined) | undefined} Monitors one read, and returns a function that ends this. */
  monitorRead;

  /**
   * @param {string} url
   * @param {AbortSignal} [signal]
   */
  constructor(url, signal) {
    this.url = url;
    this.origin = new URL(url).origin;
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
   * @param {import("./nodes.js").ClientOptions["fetch"]} custom
   * @param {RequestInit} init
   * @param {number} timeout
   */
  async send(custom, init, timeout) {
    const start = () => (custom ?? fetch)(this.url, { ...init, signal: this.#controller.signal });
    const response = await this.#wait(start, timeout);
    this.contentType = response.headers.get("content-type") ?? "";
    this.#reader = response.body?.getReader();
    return response;
  }

  /** @param {number} timeout */
  async *#chunks(timeout) {
    const reader = this.#reader;
    while (reader) {
      const { done, value } = await this.#wait(() => reader.read(), timeout).finally(this.monitorRead?.());
      if (done) break;
      yield value;
    }
    this.#finished = true;
  }

  /** @param {number} timeout */
  async bytes(timeout) {
    const chunks = [];
    let size = 0;
    for await (const chunk of this.#chunks(timeout)) {
      checkSize((size += chunk.length));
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
    for await (let chunk of this.#chunks(timeout)) {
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
   * @param {() => Promise<T>} start
   * @param {number} timeout
   */
  async #wait(start, timeout) {
    const timer = startTimer(this.#abort, timeout);
    try {
      return await start();
    } catch (error) {
      if (this.#controller.signal.aborted) throw new Failure("timeout", `${this.origin} did not respond in time`);
      throw networkFailure(this.origin, error);
    } finally {
      clearTimeout(timer);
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
