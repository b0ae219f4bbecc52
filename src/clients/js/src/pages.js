import { parseWire } from "./encoding.js";
import { KvdbError } from "./errors.js";
import { shareEventLoop } from "./time.js";

/** @typedef {import("./call.js").Call} Call */
/** @typedef {import("./encoding.js").Json} Json */

/**
 * Reads one page of a list.
 * @template T
 * @param {Call} call
 * @param {(item: Json) => T} decode
 * @returns {Promise<{items: T[], cursor: string | undefined}>}
 */
export function readPage(call, decode) {
  return call.complete((response) => ({
    items: parseWire(response.text()).map(decode),
    cursor: response.headers.get("x-kvdb-cursor") ?? undefined,
  }));
}

/**
 * Yields the items of a list, and follows its cursors.
 * @template T
 * @param {(request: Partial<import("./call.js").RequestOptions>) => Call} call
 * @param {boolean} values
 * @param {(item: Json) => T} decode
 * @param {import("./bucket.js").Range & import("./bucket.js").ReadOptions & {match?: string}} options
 * @returns {AsyncGenerator<T, void>}
 */
export async function* pages(
  call,
  values,
  decode,
  { limit = Infinity, pageSize = values ? 100 : 1000, minRevision, signal, ...range },
) {
  if (!(pageSize >= 1 && limit >= 0)) throw new KvdbError("invalid", "`pageSize` starts at 1, and `limit` at 0");
  /** @type {string | undefined} */
  let cursor;
  while (limit > 0) {
    pageSize = Math.min(limit, pageSize);
    const query = { ...range, values, cursor, limit: pageSize, min_revision: minRevision };
    /** @type {T[]} */
    let items;
    try {
      ({ items, cursor } = await readPage(call({ query, signal }), decode));
    } catch (error) {
      // Without a status, it is the page that exceeded this client's buffer.
      if (!(error instanceof KvdbError && error.code === "too_large" && !error.status && pageSize > 1)) throw error;
      pageSize = Math.ceil(pageSize / 4);
      continue;
    }
    for (const item of items) {
      yield item;
      await shareEventLoop();
    }
    limit = cursor ? limit - items.length : 0;
  }
}
