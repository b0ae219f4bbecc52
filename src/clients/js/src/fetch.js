// The transport of browsers, Deno, Bun and every `fetch` that a caller has supplied or replaced.

/** @typedef {import("./exchange.js").Transfer} Transfer */

/** @implements {Transfer} */
export class FetchTransfer {
  #fetch;
  #controller = new AbortController();
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;

  /** @param {NonNullable<import("./nodes.js").ClientOptions["fetch"]>} fetch */
  constructor(fetch) {
    this.#fetch = fetch;
  }

  /**
   * @param {import("./exchange.js").Target} target
   * @param {import("./exchange.js").Outgoing} request
   */
  async send({ url }, { method, headers, body, redirect }) {
    const init = { method, headers: new Headers([...headers]), body, redirect, signal: this.#controller.signal };
    // Browsers reject a call of `fetch` as a method of another object.
    const response = await this.#fetch.call(undefined, url, /** @type {RequestInit} */ (init));
    this.#reader = response.body?.getReader();
    return response;
  }

  async read() {
    return (await this.#reader?.read())?.value;
  }

  abort() {
    this.#controller.abort();
  }
}
