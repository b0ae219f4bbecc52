import { Failure, KvdbError } from "./errors.js";
import { onAbort } from "./time.js";

/** @typedef {"connected" | "reconnecting"} LiveState */

/** Decides whether a live query continues after a failure, and reports its state. */
export class Recovery {
  #call;
  #options;
  /** @type {LiveState | undefined} */
  #state;
  /** True during the first attempt with a new key. If that is rejected too, another key will not help. */
  #renewed = false;

  /**
   * @param {import("./call.js").Call} call
   * @param {import("./live.js").LiveOptions} options
   */
  constructor(call, options) {
    if (options.deadline !== undefined && !(options.deadline > 0)) {
      throw new KvdbError("invalid", "`deadline` is milliseconds above 0, or Infinity");
    }
    this.#call = call;
    this.#options = options;
  }

  /** Notes that a response has arrived. */
  async progress() {
    this.#call.progress();
    this.#renewed = false;
    await this.#report("connected");
  }

  /**
   * Waits until the next attempt is due, or throws the final error.
   * @param {unknown} failure
   */
  async recover(failure) {
    this.#call.close();
    if (!(failure instanceof Failure)) throw failure;
    const { deadline, renewKey } = this.#options;
    const { code, reason, message, status, response } = failure;
    const renew = status === 401 && !this.#renewed ? renewKey : undefined;
    this.#renewed = Boolean(renew);
    if (renew || (deadline && status >= 500)) failure.retry = "until-deadline";
    if (failure.retry !== "never") {
      await this.#report("reconnecting", new KvdbError(code, message, { reason, status, response }));
    }
    if (renew) {
      const key = await this.#invoke(renew);
      if (typeof key !== "string" || !key) throw new KvdbError("invalid", "`renewKey` must return a key or token");
      this.#call.authorize(key);
    }
    await this.#call.recover(failure);
  }

  /**
   * @param {LiveState} state
   * @param {KvdbError} [error]
   */
  async #report(state, error) {
    const { onState } = this.#options;
    if (!onState || state === this.#state) return;
    this.#state = state;
    await this.#invoke(() => onState(state, error));
  }

  /**
   * Waits for one of the caller's functions, unless the query is aborted.
   * @param {() => unknown} callback
   */
  #invoke(callback) {
    const { signal } = this.#options;
    let unsubscribe = () => {};
    return new Promise((resolve, reject) => {
      const abort = () => reject(new KvdbError("aborted", "the call was aborted"));
      unsubscribe = onAbort(signal, abort);
      if (signal?.aborted) abort();
      else Promise.resolve(callback()).then(resolve, reject);
    }).finally(unsubscribe);
  }
}
