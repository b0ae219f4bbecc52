// The frame of the sections Queues and Locks: a list of names, each of which has a page.

import { explain } from "../errors.js";
import { fromText, percentEncode, toText } from "../lib/bytes.js";
import { fill, h, liveView } from "../lib/dom.js";
import { Pages } from "../lib/pages.js";
import { successive } from "../lib/tasks.js";
import { bucketLink } from "../router.js";
import { form, input, submit } from "../ui/controls.js";
import { poll } from "../ui/feedback.js";
import { card, cursorPager, remark, table } from "../ui/layout.js";
import { code, showMessage } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Child } from "../lib/dom.js" */
/**
 * @template State
 * @typedef {object} Kind
 * @property {"queues" | "locks"} id The name of both the section and the endpoint.
 * @property {string} title
 * @property {() => Child} none
 * @property {(bucket: Bucket, name: string, signal: AbortSignal) => Promise<State>} read
 * @property {Record<string, (state: State) => Child>} columns
 * @property {(bucket: Bucket, name: string, signal: AbortSignal) => HTMLElement[]} page
 */

export const REFRESH_MS = 3000;
/** Each name costs a request in every refresh, and each dead letter up to 256 KiB. */
export const PAGE = 20;
/** The server finds names by scanning keys, so one page may take this many requests. */
const SCANS_MAX = 50;

/** @param {Bucket} bucket @param {"queues" | "locks"} kind @param {string} name */
export const pathOf = (bucket, kind, name) => bucket.route(`${kind}/${percentEncode(fromText(name))}`);

/** @template State @param {Kind<State>} kind @param {Bucket} bucket @param {AbortSignal} signal */
export function namedSection(kind, bucket, signal) {
  const content = h("div", "stack");
  const nextSignal = successive(signal);
  // The filter outlives the list, so that it still applies after a visit to a name's page.
  const prefix = input({ type: "search", "aria-label": `Filter ${kind.id} by prefix`, placeholder: "Name prefix" });
  prefix.value = toText(bucket.rights.prefix) ?? "";
  /** @param {Bytes} item */
  function select(item) {
    const name = toText(item);
    if (!name) return fill(content, nameList(kind, bucket, prefix, nextSignal()));
    const back = h("a", { class: "button", href: bucketLink(bucket.name, kind.id) }, `All ${kind.id}`);
    fill(content, h("div", "row", h("h2", "grow wrap", code(name)), back), kind.page(bucket, name, nextSignal()));
  }
  return { element: h("div", "page", content), select };
}

/**
 * Keeps one page of a list up to date.
 * @param {AbortSignal} signal
 * @param {(cursor: string | undefined, round: AbortSignal) => Promise<string | undefined>} refresh Shows a page, and
 *   returns the cursor of the next.
 */
export function livePages(signal, refresh) {
  const [pages, progress, nextSignal] = [new Pages(), h("div"), successive(signal)];
  const pager = cursorPager(() => pages, reload);
  /** @param {AbortSignal} round */
  async function turn(round) {
    pages.next = await refresh(pages.cursor, round);
    pager.update();
  }
  function reload() {
    fill(progress, poll(REFRESH_MS, nextSignal(), turn));
  }
  function restart() {
    pages.jump(undefined);
    reload();
  }
  reload();
  return { elements: [progress, pager.element], reload, restart };
}

/**
 * @template State
 * @param {Kind<State>} kind
 * @param {Bucket} bucket
 * @param {HTMLInputElement} filter
 * @param {AbortSignal} signal
 */
function nameList(kind, bucket, filter, signal) {
  const content = h("div");
  let prefix = filter.value;
  /** @type {{cursor?: string, next?: string, refresh: (round: AbortSignal) => Promise<void>} | undefined} */
  let shown;
  const list = livePages(signal, async (cursor, round) => {
    // A scan is too expensive to repeat in every refresh.
    if (!shown || shown.cursor !== cursor) {
      shown = undefined;
      fill(content);
      const { names, next } = await scan(bucket, kind.id, prefix, cursor, round);
      const { element, refresh } = stateTable(kind, bucket, names);
      const none = next ? remark("The keys searched so far have none. Press Next, or enter a prefix.") : kind.none();
      fill(content, names.length > 0 ? element : none);
      shown = { cursor, next, refresh };
    }
    const { refresh, next } = shown;
    await refresh(round);
    return next;
  });
  function search() {
    [prefix, shown] = [filter.value, undefined];
    list.restart();
  }
  return card(kind.title, form("row", search, filter, submit("Search", "")), content, list.elements);
}

/**
 * @param {Bucket} bucket
 * @param {string} endpoint
 * @param {string} prefix
 * @param {string | undefined} cursor
 * @param {AbortSignal} signal
 */
async function scan(bucket, endpoint, prefix, cursor, signal) {
  /** @type {Set<string>} */
  const names = new Set();
  for (let scans = 1; ; scans++) {
    const query = { prefix, cursor, limit: PAGE - names.size };
    const response = await bucket.call({ path: bucket.route(endpoint), query, signal });
    const page = /** @type {{names: string[], cursor?: string}} */ (response.json());
    for (const name of page.names) names.add(name);
    cursor = page.cursor;
    if (!cursor || names.size >= PAGE || scans === SCANS_MAX) return { names: [...names], next: cursor };
  }
}

/**
 * Ages change in every refresh, so cells are updated instead of rows, which leaves the focus on a name's link.
 * @template State
 * @param {Kind<State>} kind
 * @param {Bucket} bucket
 * @param {string[]} names
 */
function stateTable(kind, bucket, names) {
  const columns = Object.entries(kind.columns);
  const rows = names.map((name) => {
    const [cells, problem] = [columns.map(() => h("div")), h("div", "hint problem")];
    const views = columns.map(([, render], at) =>
      liveView(cells[at], (/** @type {State | undefined} */ state) => state && render(state)),
    );
    return { name, cells, problem, views };
  });
  /** @typedef {(typeof rows)[number]} Row */
  /** @type {Record<string, (row: Row) => Child>} */
  const cells = {
    Name: ({ name, problem }) => [
      h("a", { href: bucketLink(bucket.name, kind.id, fromText(name)) }, code(name)),
      problem,
    ],
  };
  for (const [at, [heading]] of columns.entries()) cells[heading] = (row) => row.cells[at];

  /** One unreadable name, such as `..`, must not hide the others. @param {Row} row @param {AbortSignal} round */
  async function update({ name, problem, views }, round) {
    let state;
    try {
      state = await kind.read(bucket, name, round);
      fill(problem);
    } catch (error) {
      if (round.aborted) throw error;
      fill(problem, showMessage(explain(error)));
    }
    for (const show of views) show(state);
  }
  /** @param {AbortSignal} round */
  async function refresh(round) {
    await Promise.all(rows.map((row) => update(row, round)));
  }
  return { element: table(cells, rows).element, refresh };
}
