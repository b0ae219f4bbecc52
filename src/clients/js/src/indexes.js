import { Call } from "./call.js";
import { parseNumber, percentDecode, toBytes } from "./encoding.js";
import { KvdbError, nullIfMissing } from "./errors.js";
import { checkOptions } from "./options.js";
import { decodePage, listPages } from "./pages.js";
import { Entry, decodeItem, decodePair, versionOf } from "./values.js";

/** JSON's null in a query, which also matches a missing field. `null` is rejected: it is often a missing input. */
export const NULL = Symbol.for("kvdb.null");

/** @typedef {import("./bucket.js").ReadOptions} ReadOptions */
/** @typedef {import("./values.js").VersionedEntry} VersionedEntry */
/** @typedef {string | number | bigint | boolean | typeof NULL} IndexValue */
/** @typedef {{entries: Entry[], cursor: string | undefined}} IndexPage `cursor` is set if there are more. */

/**
 * @typedef {object} Bounds
 * @property {IndexValue} [start] The lowest value of the field after the fixed ones.
 * @property {IndexValue} [end] Exclusive.
 */

/** @typedef {Bounds & ReadOptions & {reverse?: boolean}} OrderOptions */
/** @typedef {{partial?: boolean}} Search `partial` lets the last word match all words that begin with it. */
/** @typedef {OrderOptions & Search & Pick<import("./bucket.js").Range, "limit" | "pageSize">} ListOptions */

/** Get one from `Bucket.index`. In each query, `values` fixes the leading fields, and `[]` fixes none. */
export class Index {
  #nodes;
  #path;
  #key;
  /** @type {Parameters<typeof listPages>[0]} */
  #callKeys = (request, traits) => this.#call("keys", request, traits);

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string} bucket
   * @param {string} name
   * @param {string} [key]
   */
  constructor(nodes, bucket, name, key) {
    if (typeof name !== "string" || !/^[\w-]{1,64}$/.test(name)) {
      throw new KvdbError("invalid", "an index name is 1 to 64 characters of A-Z a-z 0-9 _ -");
    }
    /** @readonly */
    this.name = name;
    this.#nodes = nodes;
    this.#path = `/-/buckets/${bucket}/indexes/${name}`;
    this.#key = key;
  }

  /**
   * Iterates over the matching records, in index order and without versions. Each page is read at its own revision.
   * @param {readonly IndexValue[]} values
   * @param {ListOptions} [options]
   */
  list(values, options = {}) {
    checkOptions("index.list", options);
    return listPages(this.#callKeys, true, decodePair, encodeMatch(values, options));
  }

  /**
   * Like `list`, but yields only the keys.
   * @param {readonly IndexValue[]} values
   * @param {ListOptions} [options]
   */
  keys(values, options = {}) {
    checkOptions("index.keys", options);
    return listPages(this.#callKeys, false, decodeItem, encodeMatch(values, options));
  }

  /**
   * Returns one page of at most `limit` records, 100 by default. Pass its `cursor` to get the next one.
   * @param {readonly IndexValue[]} values
   * @param {OrderOptions & Search & {limit?: number, skip?: number, cursor?: string | null}} [options]
   * @returns {Promise<IndexPage>}
   */
  async page(values, options = {}) {
    checkOptions("index.page", options);
    const request = toRequest(values, options, { values: true, cursor: options.cursor ?? undefined });
    const { items, cursor } = await this.#call("keys", request).complete((page) => decodePage(page, decodePair));
    return { entries: items, cursor };
  }

  /**
   * Returns the first record with a value for each field, or null.
   * @param {readonly IndexValue[]} values
   * @param {ReadOptions} [options]
   */
  async get(values, options = {}) {
    checkOptions("index.get", options);
    const call = this.#call("record", toRequest(values, options), { expect: "x-kvdb-key" });
    const entry = call.complete(({ body, headers }) => {
      const key = percentDecode(headers.get("x-kvdb-key") ?? "");
      return /** @type {VersionedEntry} */ (new Entry(key, body, { version: versionOf(headers) }));
    });
    return entry.catch(nullIfMissing);
  }

  /**
   * Returns the number of matches.
   * @param {readonly IndexValue[]} values
   * @param {Bounds & Search & ReadOptions} [options]
   */
  async count(values, options = {}) {
    checkOptions("index.count", options);
    return this.#call("count", toRequest(values, options)).complete(decodeCount);
  }

  /**
   * Returns the position of a record among the matches, from 1, or null if it is not among them.
   * @param {import("./encoding.js").Key} key
   * @param {readonly IndexValue[]} values
   * @param {OrderOptions} [options]
   */
  async rank(key, values, options = {}) {
    checkOptions("index.rank", options);
    const request = toRequest(values, options, { of: toBytes(key) });
    return this.#call("rank", request).complete(decodeCount).catch(nullIfMissing);
  }

  /**
   * @param {string} endpoint
   * @param {Partial<import("./call.js").RequestOptions>} request
   * @param {import("./call.js").Traits} [traits]
   */
  #call(endpoint, request, traits) {
    const path = `${this.#path}/${endpoint}`;
    return new Call(this.#nodes, { ...request, path, key: this.#key }, { expect: "x-kvdb-revision", ...traits });
  }
}

/** @param {import("./values.js").KvdbResponse} response */
function decodeCount(response) {
  return Number(parseNumber(response.text()));
}

/**
 * @param {readonly IndexValue[]} values
 * @param {OrderOptions} options
 * @param {import("./encoding.js").Query} [more]
 */
function toRequest(values, options, more) {
  const { minRevision, signal, ...query } = encodeMatch(values, options);
  return { query: { ...query, ...more, min_revision: minRevision }, signal };
}

/**
 * Returns the options with `match` and the bounds as JSON.
 * @param {readonly IndexValue[]} values
 * @param {ListOptions} options
 */
function encodeMatch(values, options) {
  if (!Array.isArray(values)) {
    throw new KvdbError("invalid", 'the values of a query are an array, such as ["acme"], or [] for all records');
  }
  /** @param {"start" | "end"} name */
  const bound = (name) => (name in options ? encodeValue(options[name], `\`${name}\``) : undefined);
  // Unlike `map`, `Array.from` visits the holes of a sparse array.
  const match = `[${Array.from(values, (value, n) => encodeValue(value, `value ${n + 1} of the query`))}]`;
  return { ...options, match, start: bound("start"), end: bound("end") };
}

/**
 * @param {unknown} value
 * @param {string} subject
 */
function encodeValue(value, subject) {
  /** @param {string} problem */
  const invalid = (problem) => new KvdbError("invalid", `${subject} ${problem}`);
  if (value === NULL) return "null";
  if (value === undefined || value === null) throw invalid(`is ${value}: omit it, or pass NULL for JSON's null`);
  if (typeof value === "string" || typeof value === "boolean") return JSON.stringify(value);
  if (typeof value !== "bigint" && !(typeof value === "number" && Number.isFinite(value))) {
    throw invalid("must be a string, a finite number, a bigint, a boolean or NULL");
  }
  // The server compares integers of 64 bits exactly, and rounds larger ones.
  const fits = value >= -(2n ** 63n) && value < 2n ** 64n;
  if (typeof value === "bigint" && !fits) throw invalid("exceeds 64 bits: store such integers as strings");
  if (fits && Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw invalid("is beyond 2^53 and may have been rounded: pass a bigint");
  }
  return String(value);
}
