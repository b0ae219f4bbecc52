import { KvdbError } from "./errors.js";
import { Probes } from "./liveness.js";

/**
 * @typedef {object} ClientOptions
 * @property {string | string[]} urls Base URLs of nodes or proxies, which may have a path prefix.
 * @property {string} [key] An access key or token.
 * @property {Record<string, string>} [headers] Sent with every request.
 * @property {(url: string, init: RequestInit) => Promise<Response>} [fetch] For example, one with a client certificate.
 * @property {number} [timeout] Milliseconds of silence after which an attempt fails. Default: 10,000.
 * @property {number} [deadline] Milliseconds for which a call is retried. Default: 30,000.
 */

const DAY_MS = 86_400_000;

/** The settings of a client, and what its calls have learned about the cluster. */
export class Nodes {
  /** The server's `--idempotency-seconds`, once it has rejected a longer retention. */
  retentionMax = Infinity;
  probes = new Probes();
  /** @type {Map<string, number>} The TTL of each receipt whose lease is longer than the default, oldest first. */
  jobTtls = new Map();

  /** @param {ClientOptions} options */
  constructor({ urls = [], key, headers = {}, fetch, timeout = 10_000, deadline = 30_000 }) {
    this.urls = [...new Set([urls].flat().map(baseUrl))];
    if (this.urls.length === 0) throw new KvdbError("invalid", "`urls` is empty: name at least one node");
    if (![timeout, deadline].every((time) => time > 0 && time <= DAY_MS)) {
      throw new KvdbError("invalid", "`timeout` and `deadline` are milliseconds, above 0 and at most a day");
    }
    /** The node that gets the next request. */
    this.current = this.urls[0];
    this.key = key;
    this.headers = headers;
    this.fetch = fetch;
    // An attempt near the deadline is not cut short, which would make its outcome unknown.
    this.timeout = Math.min(timeout, deadline);
    this.deadline = deadline;
  }

  /**
   * The other nodes, in the order in which they are tried after this one.
   * @param {string} url
   */
  others(url) {
    const at = this.urls.indexOf(url);
    return at < 0 ? this.urls : [...this.urls.slice(at + 1), ...this.urls.slice(0, at)];
  }

  /**
   * Moves on from a node that failed, unless a concurrent call already has.
   * @param {string} url
   * @param {string} [alternative]
   */
  passOver(url, alternative) {
    if (url === this.current) this.current = alternative ?? this.others(url)[0] ?? url;
  }

  /**
   * Sends later requests straight to the leader and returns it, if it is one of the configured nodes.
   * @param {string} location
   */
  prefer(location) {
    const leader = this.urls.find((url) => location.startsWith(`${url}/`));
    this.current = leader ?? this.current;
    return leader;
  }
}

/** @param {string} text */
function baseUrl(text) {
  try {
    const url = new URL(text);
    if (/^https?:$/.test(url.protocol) && !(url.username || url.password || url.search || url.hash)) {
      return url.origin + url.pathname.replace(/\/+$/, "");
    }
  } catch {
    // The parser's error would quote the URL, which may contain a credential.
  }
  throw new KvdbError("invalid", "a URL has the form http[s]://HOST[:PORT][/PREFIX]; pass a credential as `key`");
}
