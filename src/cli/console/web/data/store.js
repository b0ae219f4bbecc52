// Reads and writes keys. Names go into queries and transactions, because not every key has a URL.

import { orMissing } from "../errors.js";
import { fromArray, fromFields, fromText, percentEncode, toArray } from "../lib/bytes.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { TreeEntry } from "../types.js" */
/** @typedef {{size: number, version: number, type: string, expiresAt: number}} Metadata `expiresAt` is 0 for never. */
/** @typedef {Metadata & {name: Bytes, isFolder: boolean}} Entry */
/** @typedef {Metadata & {value: Bytes}} Stored */

/** A page ends early among expired keys; so many are read in search of an entry. */
const EMPTY_PAGES_MAX = 10;

/**
 * @param {Bucket} bucket
 * @param {{prefix: Bytes, delimiter?: string, limit: number, cursor?: string}} query
 * @param {AbortSignal} [signal]
 */
export async function listKeys(bucket, query, signal) {
  const prefix = toArray(query.prefix);
  for (let { cursor } = query, pages = 1; ; pages++) {
    const response = await bucket.call({ path: bucket.route("keys"), query: { ...query, prefix, cursor }, signal });
    const page = /** @type {{revision: number, entries: TreeEntry[], cursor?: string}} */ (response.json());
    cursor = page.cursor;
    if (page.entries.length > 0 || !cursor || pages === EMPTY_PAGES_MAX) {
      return { ...page, entries: page.entries.map(parseEntry) };
    }
  }
}

/**
 * The cursor of the page that begins with a key or folder. It mirrors `parse_cursor` in
 * src/server/http/handlers/list/tree.rs, because turning pages up to that name could take thousands of requests.
 * @param {Bytes} name
 */
export const cursorAt = (name) => btoa(name).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");

/** @param {TreeEntry} entry @returns {Entry} */
const parseEntry = (entry) => ({
  name: fromFields(entry.key ?? entry.prefix, entry.key_base64 ?? entry.prefix_base64),
  isFolder: (entry.prefix ?? entry.prefix_base64) !== undefined,
  size: entry.size ?? 0,
  version: entry.version ?? 0,
  type: entry.type ?? "",
  expiresAt: entry.expires_at ?? 0,
});

/** @param {Bucket} bucket @param {Bytes} key @param {AbortSignal} [signal] */
export const findEntry = async (bucket, key, signal) =>
  (await listKeys(bucket, { prefix: key, limit: 1 }, signal)).entries.find(({ name }) => name === key);

/**
 * Returns null for a missing key, and `known` if that is still current. The version is read before the value: if a
 * write comes between, saving fails its check instead of overwriting that write.
 * @param {Bucket} bucket
 * @param {Bytes} key
 * @param {AbortSignal} signal
 * @param {Stored | null} [known]
 * @returns {Promise<Stored | null>}
 */
export async function readKey(bucket, key, signal, known) {
  if (!bucket.may("enumerate")) return readByUrl(bucket, key, signal, known);
  const entry = await findEntry(bucket, key, signal);
  if (!entry) return null;
  // After a write with a TTL, `known` has only an estimate of the expiry.
  if (entry.version === known?.version) return Object.assign(known, { expiresAt: entry.expiresAt });
  const query = { prefix: toArray(key), limit: 1, values: true, format: "jsonl" };
  const line = (await bucket.call({ path: `/${bucket.name}/`, query, signal })).text().trim();
  if (!line) return null;
  const found = parseLine(line);
  return found.key === key ? { ...entry, value: found.value } : null;
}

/**
 * Needs no list, but reports the type as it is served, which is `text/plain` for none.
 * @param {Bucket} bucket
 * @param {Bytes} key
 * @param {AbortSignal} signal
 * @param {Stored | null} [known]
 * @returns {Promise<Stored | null>}
 */
async function readByUrl(bucket, key, signal, known) {
  // No key has such a name, and its URL could run a script.
  if (/^(scripts|tokens)\//.test(key)) return null;
  const request = { path: `/${bucket.name}/${percentEncode(key)}`, signal };
  const condition = known ? { "if-none-match": `"${known.version}"` } : {};
  const response = await orMissing(bucket.call({ ...request, headers: condition }));
  if (!response) return null;
  const { headers, body } = response;
  const expiresAt = Number(headers.get("x-kvdb-expires-at"));
  if (known && response.status === 304) return Object.assign(known, { expiresAt });
  // A proxy may decorate the tag.
  const version = Number(/\d+/.exec(headers.get("etag") ?? "")?.[0]);
  return { value: fromArray(body), size: body.length, version, type: headers.get("content-type") ?? "", expiresAt };
}

/** Parses a line of a list with values. @param {string} line @returns {{key: Bytes, value: Bytes}} */
export function parseLine(line) {
  const [name, value] = JSON.parse(line);
  const key = typeof name === "string" ? fromText(name) : atob(name.key_base64);
  // A number keeps its spelling, such as 1.50.
  if (typeof value === "number") return { key, value: line.slice(line.lastIndexOf(",") + 1, -1) };
  return { key, value: typeof value === "string" ? fromText(value) : atob(value.value_base64) };
}

/**
 * Runs an operation if the key still has this version; null requires that it is absent. Otherwise fails with 409.
 * Returns the new revision, which is also the version of a written key.
 * @param {Bucket} bucket
 * @param {Bytes} key
 * @param {number | null} version
 * @param {object} operation
 */
async function ifUnchanged(bucket, key, version, operation) {
  const txn = [{ check_base64: btoa(key), version }, operation];
  const response = await bucket.call({ method: "POST", path: `/${bucket.name}`, json: { txn } });
  return /** @type {{revision: number}} */ (response.json()).revision;
}

/**
 * @param {Bucket} bucket
 * @param {Bytes} key
 * @param {number | null} version
 * @param {{value: Bytes, type: string, expiry: {ttl?: number, expires_at?: number}}} content
 */
export function writeKey(bucket, key, version, { value, type, expiry }) {
  const operation = { set_base64: btoa(key), value_base64: btoa(value), type: type || undefined, ...expiry };
  return ifUnchanged(bucket, key, version, operation);
}

/** @param {Bucket} bucket @param {Bytes} key @param {number} version */
export const deleteKey = (bucket, key, version) => ifUnchanged(bucket, key, version, { delete_base64: btoa(key) });
