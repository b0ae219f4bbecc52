import { Bucket } from "./bucket.js";
import { Call } from "./call.js";
import { parseWire } from "./encoding.js";
import { live } from "./live.js";
import { Nodes } from "./nodes.js";
import { checkOptions } from "./options.js";
import { toFields } from "./params.js";

/**
 * @typedef {object} Policy
 * @property {string} [id] Default: a random name.
 * @property {string} [secretKey] Closes the bucket to anonymous callers.
 * @property {string} [writeKey]
 * @property {string} [readKey]
 * @property {string} [signingKey]
 * @property {number} [defaultTtl]
 * @property {number} [maxKeys]
 * @property {number} [maxBytes]
 * @property {string} [email]
 * @property {boolean} [strict] Raises every rejected read or write of a script, and fails it for an error status
 *   after output.
 * @property {boolean} [openReads] Lets anyone read keys.
 * @property {boolean} [openWrites] Lets anyone write keys, and read them unless `readKey` or `openReads: false` is set.
 */

export class Client {
  #nodes;

  /** @param {import("./nodes.js").ClientOptions} options */
  constructor(options) {
    checkOptions("Client", options);
    this.#nodes = new Nodes(options);
  }

  /**
   * @param {string} name
   * @param {{key?: string}} [options] `key` replaces the client's credential.
   */
  bucket(name, options = {}) {
    checkOptions("bucket", options);
    return new Bucket(this.#nodes, name, options.key);
  }

  /**
   * Returns the new bucket, which uses its secret key if it has one.
   * @param {Policy} [policy]
   * @param {import("./bucket.js").WriteOptions & {key?: string}} [options] `key` replaces the client's credential. If
   *   other machines can reach the node, that must be the admin key.
   */
  async createBucket(policy = {}, options = {}) {
    checkOptions("policy", policy);
    checkOptions("createBucket", options);
    const fields = Object.entries(policy).map(([name, value]) => [name.replace(/[A-Z]/g, "_$&").toLowerCase(), value]);
    const body = JSON.stringify(Object.fromEntries(fields));
    const request = { ...options, method: "POST", path: "/", headers: { "content-type": "application/json" }, body };
    const { id } = await new Call(this.#nodes, request).complete((response) => parseWire(response.text()));
    // A bucket without keys gets no credential, because it would reject the client's, such as the admin key.
    return this.bucket(id, { key: policy.secretKey ?? (policy.writeKey || policy.readKey ? undefined : "") });
  }

  /**
   * Calls any endpoint, with retries. A status of 400 or above throws a `KvdbError`.
   * @param {import("./call.js").RequestOptions} request
   */
  async request(request) {
    checkOptions("request", request);
    return new Call(this.#nodes, request).complete((response) => response);
  }

  /**
   * Follows an app's route that calls `kvdb.live()`: yields its response, and again whenever that changes.
   * @param {string} path Percent-encoded, such as `/api/notes?tag=a` on a bound host or `/~BUCKET/api/notes`.
   * @param {import("./live.js").LiveOptions & {query?: import("./params.js").Params, key?: string}} [options]
   */
  live(path, options = {}) {
    checkOptions("client.live", options);
    return live(this.#nodes, { path, query: toFields(options.query ?? {}), key: options.key }, options);
  }
}
