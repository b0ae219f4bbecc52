// Reads pages of records, in the order of their keys or of an index.

import { details } from "../errors.js";
import { cursorAt, listKeys, parseLine } from "../data/store.js";
import { percentEncode, toArray } from "../lib/bytes.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/**
 * What the table shows, as it is in the address. With an `index`, the others are the parameters of its query. Without
 * one, `cursor` is the key at which the page starts.
 * @typedef {Partial<Record<"prefix" | "index" | "match" | "start" | "end" | "reverse" | "cursor", Bytes>>} Query
 */
/** @typedef {{key: Bytes, value: Bytes}} Item */
/** @typedef {{items: Item[], next?: Bytes}} Page */

const PAGE = 50;
const WITH_VALUES = { values: true, format: "jsonl" };

/** @param {Bytes | undefined} bytes */
const optional = (bytes) => (bytes ? toArray(bytes) : undefined);

/** @param {Bucket} bucket @param {Query} query @param {AbortSignal} signal @returns {Promise<Page>} */
export async function readPage(bucket, query, signal) {
  if (!query.index) return readPrefix(bucket, query, signal);
  const paging = { ...WITH_VALUES, limit: PAGE, reverse: Boolean(query.reverse), cursor: optional(query.cursor) };
  const response = await callIndex(bucket, query, "keys", paging, signal);
  return { items: parseItems(response.text()), next: response.headers.get("x-kvdb-cursor") ?? undefined };
}

/** @param {Bucket} bucket @param {Query} query @param {AbortSignal} signal */
export const countMatches = async (bucket, query, signal) =>
  Number((await callIndex(bucket, query, "count", {}, signal)).text());

/**
 * The number of an index's fields, for a credential that may not read its definition; 0 if that is unknown. The API
 * tells it only when it rejects a lookup with too few values.
 * @param {Bucket} bucket
 * @param {Bytes} index
 * @param {AbortSignal} signal
 */
export const countFields = (bucket, index, signal) =>
  callIndex(bucket, { index, match: "[]" }, "record", {}, signal).then(
    () => 0,
    (error) => Number(/each of its (\d+) fields/.exec(details(error).message ?? "")?.[1] ?? 0),
  );

/**
 * @param {Bucket} bucket
 * @param {Query} query
 * @param {string} endpoint
 * @param {object} more
 * @param {AbortSignal} signal
 */
function callIndex(bucket, { index = "", match, start, end }, endpoint, more, signal) {
  const query = { match: optional(match), start: optional(start), end: optional(end), ...more };
  return bucket.call({ path: bucket.route(`indexes/${percentEncode(index)}/${endpoint}`), query, signal });
}

/** @param {Bucket} bucket @param {Query} query @param {AbortSignal} signal @returns {Promise<Page>} */
async function readPrefix(bucket, { prefix = "", cursor }, signal) {
  // A list has no limit in bytes. A page of the tree has, so it tells how many values to ask for.
  const { entries } = await listKeys(bucket, { prefix, limit: PAGE, cursor: cursor && cursorAt(cursor) }, signal);
  const limit = Math.max(entries.length, 1);
  const query = { ...WITH_VALUES, prefix: toArray(prefix), start: optional(cursor), limit };
  const response = await bucket.call({ path: `/${bucket.name}/`, query, signal });
  const items = parseItems(response.text());
  const last = response.headers.has("x-kvdb-cursor") ? items.at(-1) : undefined;
  return { items, next: last && `${last.key}\0` };
}

/** @param {string} lines */
const parseItems = (lines) => lines.split("\n").filter(Boolean).map(parseLine);
