import { decodeField, parseJson, toBytes, toText } from "./encoding.js";

/** @typedef {import("./encoding.js").Json} Json */
/** @typedef {import("./encoding.js").Key} Key */

/** A key and its value. */
export class Entry {
  /**
   * @param {Key} key
   * @param {Uint8Array} bytes
   * @param {{version?: number, type?: string, expiresAt?: number}} [details]
   */
  constructor(key, bytes, { version, type, expiresAt } = {}) {
    this.key = key;
    this.bytes = bytes;
    /** The revision of the last write. Lists omit it. */
    this.version = version;
    /** The media type. Only `Bucket.get` returns it. */
    this.type = type;
    /** The expiry in Unix milliseconds, if any. Lists and indexes omit it. */
    this.expiresAt = expiresAt;
  }

  text() {
    return toText(this.bytes);
  }

  /** Integers beyond 2^53 become bigints. */
  json() {
    return parseJson(this.text().replace(/^\uFEFF/, ""));
  }
}

/** @typedef {Entry & {version: number}} VersionedEntry What `get` returns, also in a transaction. */

export class KvdbResponse {
  /**
   * @param {number} status
   * @param {Headers} headers
   * @param {Uint8Array} body
   * @param {import("./errors.js").Applied} applied
   */
  constructor(status, headers, body, applied) {
    this.status = status;
    this.headers = headers;
    this.body = body;
    /** The outcome of all attempts together. */
    this.applied = applied;
  }

  text() {
    return toText(this.body);
  }

  /** Integers beyond 2^53 become bigints. */
  json() {
    return parseJson(this.text().replace(/^\uFEFF/, ""));
  }
}

/**
 * Decodes the result of a `get` operation, or a change of a watch.
 * @param {Key} key
 * @param {Json} fields
 */
export function decodeEntry(key, fields) {
  const value = decodeField(fields, "value");
  if (value === undefined) return null;
  const expiresAt = Number(fields.expires_at) || undefined;
  const version = Number(fields.version ?? fields.revision);
  return /** @type {VersionedEntry} */ (new Entry(key, toBytes(value), { version, expiresAt }));
}

/**
 * Decodes a key or a value of a list.
 * @param {Json} item
 * @returns {Key}
 */
export function decodeItem(item) {
  if (typeof item === "string") return item;
  return decodeField(item, "key") ?? decodeField(item, "value") ?? item;
}

/**
 * Proxies may turn `"5"` into `W/"5"` or `"5-gzip"`.
 * @param {Headers} headers
 */
export function versionOf(headers) {
  return Number(/\d+/.exec(headers.get("etag") ?? "")?.[0] ?? headers.get("x-kvdb-revision"));
}

/** @param {Json} pair */
export function decodePair([key, value]) {
  return new Entry(decodeItem(key), toBytes(decodeItem(value)));
}
