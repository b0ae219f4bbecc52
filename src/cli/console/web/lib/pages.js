/** A position in a list that is read by cursor. */
export class Pages {
  static #HISTORY_MAX = 1000;
  /** @type {string[]} */
  #cursors = [];
  #hasJumped = false;
  /** The cursor of the page after this one. @type {string | undefined} */
  next;

  get cursor() {
    return this.#cursors.at(-1);
  }

  /** True if the page before this one is unknown, so that `back` leads to the first. */
  get followsGap() {
    return this.#hasJumped && this.#cursors.length === 1;
  }

  /** Goes to a page without passing those before it. @param {string | undefined} cursor Undefined for the first. */
  jump(cursor) {
    this.#cursors = cursor ? [cursor] : [];
    this.#hasJumped = this.#cursors.length > 0;
    this.next = undefined;
  }

  forward() {
    if (this.next) this.#cursors = [...this.#cursors, this.next].slice(-Pages.#HISTORY_MAX);
    this.next = undefined;
  }

  back() {
    this.#cursors.pop();
    this.#hasJumped &&= this.#cursors.length > 0;
    this.next = undefined;
  }
}
