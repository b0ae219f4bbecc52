import { parseWire } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { shareEventLoop } from "./time.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./call.js").Traits} Traits */
/** @typedef {import("./encoding.js").Json} Json */
/** @typedef {import("./values.js").KvdbResponse} KvdbResponse */

/** Without a `pageSize`, pages aim at this size. */
const PAGE_BYTES = 1 << 20;
/** The first page of a list with values, and of one without. A list that fits into it is a snapshot. */
const [FIRST_ENTRIES, FIRST_KEYS] = [100, 1000];
/** The most that a node puts into a page of an index. */
const ENTRIES_MAX = 10_000;
/** A few small values say little about those that follow. */
const GROWTH_MAX = 10;
/** A page that has grown for small values and then meets large ones is dropped at this size, and read in parts. */
const GROWN_BYTES_MAX = 16 << 20;

/**
 * Decodes one page of a list.
 * @template T
 * @param {KvdbResponse} response
 * @param {(item: Json) => T} decode
 * @returns {{items: T[], cursor: string | undefined}}
 */
export function decodePage(response, decode) {
  return { items: parseWire(response.text()).map(decode), cursor: response.headers.get("x-kvdb-cursor") ?? undefined };
}

/**
 * Yields the items of a list of keys, or of an index.
 * @template T
 * @param {(request: Partial<import("./call.js").RequestOptions>, traits: Traits) => Call} call
 * @param {boolean} values
 * @param {(item: Json) => T} decode
 * @param {import("./bucket.js").Range & import("./bucket.js").ReadOptions & {match?: string}} options
 * @returns {AsyncGenerator<T, void>}
 */
export function listPages(call, values, decode, { limit, pageSize, minRevision, signal, ...range }) {
  return pages(
    (paging, traits) => call({ query: { ...range, values, ...paging, min_revision: minRevision }, signal }, traits),
    (response) => decodePage(response, decode),
    { limit, pageSize, first: values ? FIRST_ENTRIES : FIRST_KEYS },
  );
}

/**
 * Yields the items of all pages, and follows their cursors.
 * @template T
 * @param {(paging: {cursor?: string, limit: number}, traits: Traits) => Call} call
 * @param {(response: KvdbResponse) => {items: T[], cursor?: string}} decode
 * @param {{limit?: number, pageSize?: number, first?: number, most?: number}} sizes
 * @returns {AsyncGenerator<T, void>}
 */
export async function* pages(call, decode, { limit = Infinity, pageSize, first = FIRST_ENTRIES, most = ENTRIES_MAX }) {
  let size = pageSize === undefined ? first : pageSize;
  if (!(size >= 1 && limit >= 0)) throw new KvdbError("invalid", "`pageSize` starts at 1, and `limit` at 0");
  let least = size;
  // Counts the remaining entries of a dropped page. A page that grew again would meet the same values.
  let heldBack = 0;
  /** @type {string | undefined} */
  let cursor;
  while (limit > 0) {
    size = Math.min(limit, size);
    const request = call({ cursor, limit: size }, { bytesMax: size > least ? GROWN_BYTES_MAX : undefined });
    let page;
    try {
      page = await request.complete((response) => ({ ...decode(response), bytes: response.body.length }));
    } catch (error) {
      // Without a status, it is the page that exceeded this client's buffer.
      if (!(error instanceof KvdbError && error.code === "too_large" && !error.status && size > 1)) throw error;
      heldBack = size;
      size = least = size > least ? least : Math.ceil(size / 4);
      continue;
    }
    const { items, bytes } = page;
    for (const item of items) {
      yield item;
      await shareEventLoop();
    }
    cursor = page.cursor;
    limit = cursor ? limit - items.length : 0;
    heldBack -= items.length;
    if (pageSize === undefined && heldBack <= 0) {
      const fitting = Math.floor((items.length * PAGE_BYTES) / bytes);
      size = Math.min(Math.max(fitting, Math.min(least, FIRST_ENTRIES)), GROWTH_MAX * size, most);
    }
  }
}
