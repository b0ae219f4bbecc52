/** A position in a list that is read by cursor. */
export class Pages {
  static #HISTORY_MAX = 1000;
  /** @type {string[]} */
  #cursors = [];
  /** The cursor of the page after this one. @type {string | undefined} */
  next;

  get cursor() {
    return this.#cursors.at(-1);
  }

  forward() {
    if (this.next) this.#cursors = [...this.#cursors, this.next].slice(-Pages.#HISTORY_MAX);
    this.next = undefined;
  }

  back() {
    this.#cursors.pop();
    this.next = undefined;
  }
}
