import { Failure } from "./errors.js";
import { onAbort, shareEventLoop, startTimer } from "./time.js";

/** @typedef {{revision?: number, body?: string, end?: string, status?: number}} Message An update, or the end. */

/** The WebSocket of a live query. It has no backpressure, so it keeps only the latest update and the end. */
export class Socket {
  /** @type {WebSocket | undefined} */
  #socket;
  #unsubscribe = () => {};
  #origin;
  #abort = () => this.close();
  #wake = () => {};
  #closed = false;
  /** @type {Message[]} */
  #unread = [];

  /**
   * @param {string} url With the scheme `http` or `https`.
   * @param {string | null} authorization
   * @param {AbortSignal} [signal]
   */
  constructor(url, authorization, signal) {
    const protocols = ["kvdb.live"];
    if (authorization) {
      const encoded = btoa(authorization).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
      protocols.push(`kvdb.authorization.${encoded}`);
    }
    this.#origin = new URL(url).origin;
    const handshake = new Promise((resolve) => {
      signal?.throwIfAborted();
      // This throws if the browser forbids the URL, such as `ws:` in an HTTPS page.
      const socket = (this.#socket = new WebSocket(url.replace(/^http/, "ws").replace(/#.*/s, ""), protocols));
      this.#unsubscribe = onAbort(signal, this.#abort);
      this.#wake = () => resolve(false);
      socket.onopen = () => resolve(true);
      socket.onclose = socket.onerror = this.#abort;
      socket.onmessage = ({ data }) => this.#receive(parseMessage(data));
    });
    /** @type {Promise<boolean>} Whether the handshake succeeded. */
    this.opened = handshake.catch(() => false);
  }

  /**
   * Like `opened`, with a time limit.
   * @param {number} timeout
   */
  opensWithin(timeout) {
    const timer = startTimer(this.#abort, timeout);
    return this.opened.finally(() => clearTimeout(timer));
  }

  /**
   * Yields messages until the connection closes.
   * @param {number} idle
   */
  async *messages(idle) {
    for (;;) {
      const message = this.#unread.shift();
      if (message) {
        yield message;
        await shareEventLoop();
      } else if (this.#closed) return;
      else await this.#activity(idle);
    }
  }

  close() {
    if (this.#closed) return;
    this.#closed = true;
    this.#unsubscribe();
    this.#socket?.close();
    this.#wake();
  }

  /** @param {Message} message */
  #receive(message) {
    if (message.end !== undefined) {
      this.#unread.push(message);
      this.close();
    } else if (message.body !== undefined) {
      this.#unread = [message];
    }
    this.#wake();
  }

  /** @param {number} idle */
  #activity(idle) {
    return new Promise((resolve, reject) => {
      const timer = startTimer(() => reject(new Failure("timeout", `${this.#origin} did not respond in time`)), idle);
      this.#wake = () => resolve(clearTimeout(timer));
    });
  }
}

/**
 * Text that is no JSON object ends the stream, so that the query reconnects.
 * @param {string} text
 * @returns {Message}
 */
export function parseMessage(text) {
  try {
    const { revision, body, end, status } = JSON.parse(text);
    return { revision, body, end, status };
  } catch {
    return { end: "malformed message" };
  }
}
