// Draws the key tree, with the keyboard behavior of the ARIA tree pattern.

import { h, liveList } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { icon } from "../ui/icons.js";
import { showBytes } from "../ui/text.js";
import { PAGE } from "./tree.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Row, Tree } from "./tree.js" */

const TURNS = { first: "First", back: "Previous", forward: "Next" };

export class TreeView {
  element = h("div", { role: "tree", "aria-label": "Keys", hidden: true });
  /** @type {Row[]} */
  #rows = [];
  /** @type {HTMLElement[]} */
  #items = [];
  #setRows = liveList(this.element, renderRow, ({ kind, name, parent }) => JSON.stringify([kind, name, parent]));
  #activate;

  /** @param {(row: Row) => void} activate */
  constructor(activate) {
    this.#activate = activate;
    this.element.addEventListener("keydown", (event) => this.#onKey(event));
    this.element.addEventListener("focusin", (event) => this.#setTabStop(this.#indexOf(event.target)));
    this.element.addEventListener("click", (event) => {
      const row = this.#rows[this.#indexOf(event.target)];
      if (row) activate(row);
    });
  }

  /** @param {Tree} tree @param {Bytes} selected */
  draw(tree, selected) {
    const focused = this.#indexOf(document.activeElement);
    this.#rows = tree.rows();
    this.#items = this.#setRows(this.#rows);
    this.element.hidden = this.#rows.length === 0;
    for (const [index, { kind, name, entry }] of this.#rows.entries()) {
      const item = this.#items[index];
      if (kind === "folder") item.ariaExpanded = String(tree.isOpen(name));
      if (kind !== "key" || !entry || !item.lastChild) continue;
      item.ariaSelected = String(name === selected);
      const note = `${entry.expiresAt ? "TTL · " : ""}${size(entry.size)}`;
      if (item.lastChild.textContent !== note) item.lastChild.textContent = note;
    }
    // The focused row is gone: its neighbor takes over.
    if (focused >= 0 && this.#indexOf(document.activeElement) < 0)
      (this.#items[focused] ?? this.#items.at(-1))?.focus();
    if (!this.#items.some((item) => item.tabIndex === 0)) this.#setTabStop(0);
  }

  /** Scrolls to a key's row. False if there is none. @param {Bytes} key */
  scrollTo(key) {
    const item = this.#items[this.#rows.findIndex(({ kind, name }) => kind === "key" && name === key)];
    item?.scrollIntoView({ block: "nearest" });
    return item !== undefined;
  }

  /** Moves the focus to the first row of a folder's page. @param {Bytes} parent */
  focusStart(parent) {
    this.#items[this.#rows.findIndex((row) => row.parent === parent)]?.focus();
  }

  /** @param {EventTarget | null} target */
  #indexOf(target) {
    return this.#items.findIndex((item) => target instanceof Node && item.contains(target));
  }

  /** @param {number} at */
  #setTabStop(at) {
    if (at >= 0) this.#items.forEach((item, index) => (item.tabIndex = index === at ? 0 : -1));
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const at = this.#indexOf(event.target);
    if (at < 0 || event.altKey || event.ctrlKey || event.metaKey) return;
    const row = this.#rows[at];
    const expanded = this.#items[at].ariaExpanded;
    const go = (/** @type {number} */ index) => this.#items[index]?.focus();
    const parent = () => this.#rows.findIndex(({ kind, name }) => kind === "folder" && name === row.parent);
    const handler = {
      ArrowDown: () => go(at + 1),
      ArrowUp: () => go(at - 1),
      Home: () => go(0),
      End: () => go(this.#items.length - 1),
      ArrowRight: () => (expanded === "false" ? this.#activate(row) : expanded && go(at + 1)),
      ArrowLeft: () => (expanded === "true" ? this.#activate(row) : go(parent())),
      Enter: () => this.#activate(row),
      " ": () => this.#activate(row),
    }[event.key];
    if (!handler) return;
    event.preventDefault();
    handler();
  }
}

/** @param {Row} row */
function renderRow({ kind, name, parent, depth }) {
  const item = h("div", { role: "treeitem", class: "item", tabindex: -1, "aria-level": depth + 1 });
  item.style.setProperty("--depth", String(depth));
  if (kind !== "key" && kind !== "folder") {
    item.classList.add("turn");
    item.append(icon("more"), `${TURNS[kind]} ${PAGE}`);
    return item;
  }
  // At the top, a filter may end within a segment, or within a character.
  const label = (depth > 0 && name.slice(parent.length)) || name;
  item.append(icon(kind === "folder" ? "chevron" : "file"), h("span", "grow mono ellipsis", showBytes(label)));
  if (kind === "key") item.append(h("span", "hint"));
  return item;
}
