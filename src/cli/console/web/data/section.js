// The section Data: the key tree beside the open key, both kept current.

import { fromText, toText } from "../lib/bytes.js";
import { fill, h, liveView, takeFocus } from "../lib/dom.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, mayDiscard, navigate, show, tableLink } from "../router.js";
import { button, input, select } from "../ui/controls.js";
import { empty, errorNotice, poll } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { showBytes } from "../ui/text.js";
import { KeyPanel } from "./key-panel.js";
import { listKeys } from "./store.js";
import { PAGE, Tree } from "./tree.js";
import { TreeView } from "./tree-view.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Row } from "./tree.js" */

const DELIMITERS = { ":": "By :", "/": "By /", ".": "By .", "": "Flat" };
/** The least time between two refreshes. */
const REFRESH_MS = 500;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export const dataSection = (bucket, signal) => new DataSection(bucket, signal);

/** @param {Bytes} a @param {Bytes} b */
function commonPrefix(a, b) {
  let length = 0;
  while (length < a.length && a[length] === b[length]) length++;
  return a.slice(0, length);
}

class DataSection {
  #filter = input({ type: "search", class: "grow", "aria-label": "Filter keys by prefix", placeholder: "Prefix" });
  #delimiter = select(DELIMITERS, ":", { "aria-label": "Group keys" });
  #view = new TreeView((row) => this.#activate(row));
  #state = h("div");
  #problem = h("div", "slot");
  #live = h("span", "status", "Connecting");
  #tableLink = h("a", "to-table");
  #detail = h("div", "column");
  /** @type {KeyPanel | undefined} */
  #panel;
  #selected = "";
  /** True until the tree has shown the selected key. */
  #mustScroll = false;
  #guessDelimiter = true;
  #bucket;
  #signal;
  #tree;
  #nextTreeSignal;
  #nextPanelSignal;
  #showAbsence;

  /** @param {Bucket} bucket @param {AbortSignal} signal */
  constructor(bucket, signal) {
    this.#bucket = bucket;
    this.#signal = signal;
    this.#nextTreeSignal = successive(signal);
    this.#nextPanelSignal = successive(signal);
    this.#tree = new Tree(bucket, "", ":");
    const absence = h("div");
    this.#showAbsence = liveView(
      absence,
      (/** @type {string} */ reason) =>
        (reason === "filter" && empty("file", "No key matches", "Try a shorter prefix.")) ||
        (reason === "empty" && empty("file", "No keys yet", "A key appears here as soon as it is written.")),
    );
    const create = bucket.may("write") && button("New key", () => this.#create(), { symbol: "plus" });
    this.element = h(
      "div",
      "split",
      h(
        "section",
        { class: "split-list wide", "aria-label": "Key browser" },
        h("div", "toolbar", this.#filter, this.#delimiter, create),
        this.#problem,
        h("div", "scroll", this.#state, this.#view.element, absence),
        h("div", "toolbar foot", this.#live, this.#tableLink),
      ),
      this.#detail,
    );
    this.#filter.addEventListener("input", () => this.#reroot(fromText(this.#filter.value)));
    this.#delimiter.addEventListener("change", () => {
      this.#guessDelimiter = false;
      this.#reroot(this.#tree.root);
    });
    const { prefix } = bucket.rights;
    this.#filter.value = toText(prefix) ?? prefix;
    this.#reroot(prefix);
  }

  /** @param {Bytes} key */
  select(key) {
    this.#selected = key;
    this.#mustScroll = key !== "";
    // A new key keeps its panel when it is saved, and with it any later edits.
    if (key !== this.#panel?.key) this.#open(key || undefined);
    // Choosing the delimiter builds another tree, and reveals the key there.
    if (!this.#guessDelimiter) for (const prefix of this.#tree.reveal(key)) this.#read(prefix);
    this.#draw();
    // The watch must cover the open key.
    if (key && !key.startsWith(this.#tree.root)) this.#reroot(this.#tree.root);
  }

  /** Opens a key, a new one for null, or none. @param {Bytes | null | undefined} key */
  #open(key) {
    const signal = this.#nextPanelSignal();
    const wasInTree = this.#view.element.contains(document.activeElement);
    this.#panel = key === undefined ? undefined : new KeyPanel(this.#bucket, key, signal);
    this.element.classList.toggle("open", key !== undefined);
    fill(
      this.#detail,
      this.#panel?.element ?? empty("file", "No key is open", "Select a key to see and edit its value."),
    );
    // On a phone, the panel replaces the tree.
    if (wasInTree && !this.#view.element.offsetParent) takeFocus(this.#detail);
  }

  async #create() {
    if (!(await mayDiscard())) return;
    show(bucketLink(this.#bucket.name));
    this.#open(null);
    this.#panel?.focusName(this.#filter.value);
  }

  /** @param {Bytes} root */
  #reroot(root) {
    this.#tree = new Tree(this.#bucket, root, this.#delimiter.value);
    this.#offerTable(root);
    fill(
      this.#state,
      poll(REFRESH_MS, this.#nextTreeSignal(), (...round) => this.#follow(...round)),
    );
  }

  /**
   * Reads what is shown, and then waits for the next change. The watch ends there, so a flood of changes costs no
   * more than one refresh in each interval.
   * @param {AbortSignal} signal
   * @param {() => void} succeed
   */
  async #follow(signal, succeed) {
    try {
      if (this.#guessDelimiter) await this.#chooseDelimiter(signal);
      const tree = this.#tree;
      const since = await tree.readAll(signal);
      this.#draw();
      await this.#panel?.refresh();
      this.#setLive("good", "Live");
      succeed();
      await this.#bucket.nextChange(commonPrefix(tree.root, this.#selected || tree.root), since, signal);
    } catch (error) {
      if (!signal.aborted) this.#setLive("danger", "Not live");
      throw error;
    }
  }

  /** @param {AbortSignal} signal */
  async #chooseDelimiter(signal) {
    const { root } = this.#tree;
    const { entries } = await listKeys(this.#bucket, { prefix: root, limit: PAGE }, signal);
    const uses = (/** @type {string} */ delimiter) => entries.filter(({ name }) => name.includes(delimiter)).length;
    this.#guessDelimiter = false;
    this.#delimiter.value = uses("/") > uses(":") ? "/" : ":";
    this.#tree = new Tree(this.#bucket, root, this.#delimiter.value);
    this.#tree.reveal(this.#selected);
  }

  /** @param {Bytes} prefix */
  #offerTable(prefix) {
    this.#tableLink.href = tableLink(this.#bucket.name, { prefix });
    const what = prefix ? h("span", "mono", showBytes(prefix)) : "all keys";
    fill(this.#tableLink, icon("table"), h("span", "ellipsis", "Table of ", what));
  }

  /** @param {string} tone @param {string} text */
  #setLive(tone, text) {
    this.#live.className = `status ${tone}`;
    this.#live.textContent = text;
  }

  #draw() {
    if (!this.#tree.isLoaded) return;
    this.#view.draw(this.#tree, this.#selected);
    if (this.#mustScroll && this.#view.scrollTo(this.#selected)) this.#mustScroll = false;
    const isFiltered = this.#tree.root !== this.#bucket.rights.prefix;
    this.#showAbsence(this.#view.element.hidden ? (isFiltered ? "filter" : "empty") : "");
  }

  /** @param {Row} row */
  async #activate({ kind, name, parent }) {
    const tree = this.#tree;
    this.#offerTable(kind === "folder" && !tree.isOpen(name) ? name : parent);
    if (kind === "key") return name === this.#selected || navigate(bucketLink(this.#bucket.name, "data", name));
    if (kind !== "folder") {
      tree.turn(name, kind);
      await this.#read(name);
      return this.#view.focusStart(name);
    }
    if (tree.isOpen(name)) tree.close(name);
    else if (tree.open(name)) await this.#read(name);
    else {
      // Too deep to show: the folder becomes the root.
      this.#filter.value = toText(name) ?? name;
      return this.#reroot(name);
    }
    this.#draw();
  }

  /** @param {Bytes} prefix */
  async #read(prefix) {
    try {
      await this.#tree.read(prefix, this.#signal);
      fill(this.#problem);
      this.#draw();
    } catch (error) {
      fill(this.#problem, errorNotice(error));
    }
  }
}
