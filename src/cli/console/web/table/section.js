// The section Table: the records under a prefix or in an index. Its state is in the address.

import { details } from "../errors.js";
import { fromText, toText } from "../lib/bytes.js";
import { fill, h, liveView } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { successive } from "../lib/tasks.js";
import { show, tableLink } from "../router.js";
import { form, input, select } from "../ui/controls.js";
import { clearErrors, empty, load } from "../ui/feedback.js";
import { card, pageButtons } from "../ui/layout.js";
import { indexFilter, prefixFilter } from "./filter.js";
import { indexCard } from "./indexes.js";
import { recordTable } from "./records.js";
import { countFields, countMatches, readPage } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { IndexInfo } from "../types.js" */
/** @import { Query } from "./store.js" */

const TRAIL_MAX = 100;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export const tableSection = (bucket, signal) => new TableSection(bucket, signal);

/** The cursors of the pages before this one. The history keeps them during a visit to a key. @returns {Bytes[]} */
const trail = () => history.state?.trail ?? [];

class TableSection {
  /** @type {Query} */
  #query = {};
  /** The indexes that serve queries; null if the key may not list them. @type {IndexInfo[] | null} */
  #ready = [];
  #filter = prefixFilter({});
  /** The fields for which the filter was built. */
  #fields = "";
  /** Stands in for the definition of an index that is not listed. @type {{index?: Bytes, fields: string[]}} */
  #unnamed = { fields: [] };
  /** @type {Bytes | undefined} */
  #next;
  /** The query that `#total` belongs to. */
  #counted = "";
  #total = h("span", { class: "hint", role: "status" });
  #chooser = h("div");
  #rows = h("div");
  #form = form("row filter", () => {
    this.#counted = "";
    this.#go(this.#filter.read());
  });
  #pager = pageButtons(
    () => this.#go({ ...this.#query, cursor: trail().at(-1) }, trail().slice(0, -1)),
    () => this.#next && this.#go({ ...this.#query, cursor: this.#next }, [...trail(), this.#query.cursor ?? ""]),
  );
  #showChooser = liveView(this.#chooser, (/** @type {string[] | null} */ names) => {
    const attributes = { "aria-label": "Index", onchange: () => this.#choose() };
    if (!names) return input({ ...attributes, placeholder: "Index name" });
    const labels = Object.fromEntries([["", "Key order"], ...names.map((name) => [name, `Index ${name}`])]);
    return select(labels, "", attributes);
  });
  #bucket;
  #nextPageSignal;
  #nextCountSignal;
  #signal;

  /** @param {Bucket} bucket @param {AbortSignal} signal */
  constructor(bucket, signal) {
    this.#bucket = bucket;
    this.#signal = signal;
    this.#nextPageSignal = successive(signal);
    this.#nextCountSignal = successive(signal);
    const records = card("Records", [this.#total, this.#chooser], this.#form, this.#rows, this.#pager.element);
    const indexes = indexCard(bucket, signal, (ready) => this.#setIndexes(ready));
    this.element = h("div", "page", h("div", "stack", records, indexes));
  }

  /** @param {Bytes} _item @param {Query} query */
  select(_item, query) {
    if (!query.index) query = { prefix: this.#bucket.rights.prefix, ...query };
    this.#query = query;
    const selection = this.#link({ ...query, cursor: "" });
    // After its own submission, the form keeps the focus.
    if (!this.#form.hasChildNodes() || selection !== this.#link(this.#filter.read())) this.#drawFilter(query);
    this.#drawChooser();
    this.#learnFields();
    this.#loadPage();
    if (selection !== this.#counted) this.#count();
    this.#counted = selection;
  }

  get #index() {
    return this.#ready?.find(({ name }) => name === this.#query.index)?.definition;
  }

  get #fieldNames() {
    return this.#index?.fields ?? (this.#unnamed.index === this.#query.index ? this.#unnamed.fields : []);
  }

  get #choice() {
    return /** @type {HTMLInputElement | HTMLSelectElement} */ (this.#chooser.firstChild);
  }

  /** @param {Query} query */
  #link(query) {
    return tableLink(this.#bucket.name, query);
  }

  /** @param {Query} query @param {Bytes[]} [before] The cursors of the pages before it. */
  #go(query, before = []) {
    show(this.#link(query));
    history.replaceState({ trail: before.slice(-TRAIL_MAX) }, "");
  }

  #choose() {
    const index = fromText(this.#choice.value.trim());
    this.#go(index ? { index } : { prefix: fromText(this.#index?.prefix ?? "") });
  }

  /** @param {IndexInfo[] | null} ready */
  #setIndexes(ready) {
    this.#ready = ready;
    this.#adaptFilter();
    this.#learnFields();
    const choice = this.#choice;
    // A name that is being typed must survive a refresh.
    if (ready || choice instanceof HTMLSelectElement) this.#drawChooser();
    if (this.#index) clearErrors(["index_not_ready", "index_not_found"]);
  }

  #adaptFilter() {
    // A filter without fields has not taken the values of the query.
    if (this.#fields !== String(this.#fieldNames)) this.#drawFilter(this.#fields ? this.#filter.read() : this.#query);
  }

  async #learnFields() {
    const { index } = this.#query;
    if (!index || this.#ready || this.#fieldNames.length > 0) return;
    const length = await countFields(this.#bucket, index, this.#signal);
    if (index !== this.#query.index) return;
    this.#unnamed = { index, fields: Array.from({ length }, (_, at) => `Field ${at + 1}`) };
    this.#adaptFilter();
  }

  #drawChooser() {
    const index = toText(this.#query.index ?? "") ?? "";
    const names = this.#ready?.map(({ name }) => name);
    this.#showChooser(names ? [...new Set([...names, index])].filter(Boolean) : null);
    if (this.#choice.value !== index) this.#choice.value = index;
  }

  /** @param {Query} query */
  #drawFilter(query) {
    this.#fields = String(this.#fieldNames);
    this.#filter = query.index ? indexFilter(query, this.#fieldNames) : prefixFilter(query);
    fill(this.#form, ...this.#filter.controls);
  }

  #loadPage() {
    const [query, signal] = [this.#query, this.#nextPageSignal()];
    let isRetry = false;
    this.#next = undefined;
    load(this.#rows, signal, async () => {
      if (isRetry) this.#count();
      isRetry = true;
      try {
        const { items, next } = await readPage(this.#bucket, query, signal);
        if (!signal.aborted) this.#next = next;
        if (items.length > 0) return recordTable(this.#bucket.name, items);
        const advice = query.index ? 'Check the types too: 7 is a number, and "7" a string.' : "Try a shorter prefix.";
        return empty("table", "No record matches", advice);
      } finally {
        // After a link to a later page, the one before it is unknown.
        const back = query.cursor && trail().length === 0 ? "First" : "Previous";
        if (!signal.aborted) this.#pager.update(Boolean(query.cursor), Boolean(this.#next), back);
      }
    });
  }

  async #count() {
    const signal = this.#nextCountSignal();
    fill(this.#total);
    if (!this.#query.index) return;
    const text = await countMatches(this.#bucket, this.#query, signal).then(
      (total) => `${number(total)} ${total === 1 ? "match" : "matches"}`,
      (error) => (details(error).status === 413 ? "Too many to count" : "Not counted"),
    );
    if (!signal.aborted) fill(this.#total, text);
  }
}
