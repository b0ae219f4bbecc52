// Cards, tables and other containers.

import { fill, h, liveList } from "../lib/dom.js";
import { button } from "./controls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Pages } from "../lib/pages.js" */

/** @param {string} title @param {Child} actions @param {...Child} content */
export const card = (title, actions, ...content) =>
  h("section", { class: "card", "aria-label": title }, h("div", "card-head", h("h2", {}, title), actions), ...content);

/** @param {string} text @param {"" | "good" | "warning" | "danger" | "accent"} [tone] */
export const badge = (text, tone = "") => h("span", `badge ${tone}`, text);

/** @param {...Child} text */
export const muted = (...text) => h("span", "muted", ...text);

/** A card's content when it has no rows. @param {...Child} text */
export const remark = (...text) => h("p", "pad muted", ...text);

/** Names with their values; those without one are left out. @param {Record<string, Child>} values */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value);
  return h(
    "dl",
    "facts",
    present.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );
}

/**
 * A table whose rows can be replaced. It is hidden without rows, and on a phone each row becomes a list.
 * @template T
 * @param {Record<string, (item: T) => Child>} columns By heading. That of `Actions` is not visible.
 * @param {T[]} [items]
 */
export function table(columns, items = []) {
  const headings = Object.keys(columns).map((name) =>
    h("th", { scope: "col" }, h("span", name === "Actions" ? "unseen" : "", name)),
  );
  const body = h("tbody");
  const element = h("table", {}, h("thead", {}, h("tr", {}, headings)), body);
  const setRows = liveList(body, (/** @type {T} */ item) =>
    h(
      "tr",
      {},
      Object.entries(columns).map(([name, cell]) => h("td", { "data-label": name }, h("div", {}, cell(item)))),
    ),
  );
  /** @param {T[]} rows */
  function update(rows) {
    element.hidden = rows.length === 0;
    setRows(rows);
  }
  update(items);
  return { element, update };
}

/**
 * The buttons Previous and Next, which are hidden while there is one page.
 * @param {() => void} onBack
 * @param {() => void} onForward
 */
export function pageButtons(onBack, onForward) {
  const [back, forward] = [button("Previous", onBack), button("Next", onForward)];
  const element = h("div", { class: "row end pager", hidden: true }, back, forward);
  /** @param {boolean} hasPrevious @param {boolean} hasNext @param {string} [backLabel] */
  function update(hasPrevious, hasNext, backLabel = "Previous") {
    if (back.textContent !== backLabel) back.textContent = backLabel;
    [back.disabled, forward.disabled, element.hidden] = [!hasPrevious, !hasNext, !hasPrevious && !hasNext];
  }
  return { element, update };
}

/** Pages through a list on the server. @param {() => Pages} pages @param {() => void} reload */
export function cursorPager(pages, reload) {
  /** @param {"back" | "forward"} direction */
  const turn = (direction) => () => {
    pages()[direction]();
    reload();
  };
  const { element, update } = pageButtons(turn("back"), turn("forward"));
  return { element, update: () => update(Boolean(pages().cursor), Boolean(pages().next)) };
}

/**
 * A table of a long list that is already loaded.
 * @template T
 * @param {Record<string, (item: T) => Child>} columns
 * @param {T[]} items
 */
export function pagedTable(columns, items) {
  const PAGE = 50;
  const container = h("div");
  const pager = pageButtons(
    () => show(start - PAGE),
    () => show(start + PAGE),
  );
  let start = 0;
  /** @param {number} first */
  function show(first) {
    start = first;
    fill(container, table(columns, items.slice(start, start + PAGE)).element);
    pager.update(start > 0, start + PAGE < items.length);
  }
  show(0);
  return h("div", {}, container, pager.element);
}
