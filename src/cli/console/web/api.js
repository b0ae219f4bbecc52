// The connection to the cluster, through the console's relay.

import { Client, KvdbError } from "../../../clients/js/src/index.js";
import { toArray } from "./lib/bytes.js";
import { tryStream } from "./lib/streams.js";
import { sleep } from "./lib/tasks.js";
import { storedToken } from "./token.js";

/** @import { ClientOptions, RequestOptions } from "../../../clients/js/src/index.js" */
/** @import { Bytes } from "./lib/bytes.js" */
/** @import { Right, Rights } from "./rights.js" */
/** @import { Policy, Session } from "./types.js" */
/** @typedef {RequestOptions & {json?: object, deadline?: number}} Request */

/** For the `pattern` of an input. */
export const BUCKET_NAME = "[\\w\\-]{1,64}";
/** Longer than a failover. */
const DEADLINE_MS = 15_000;
/** How often a tab without a stream looks for changes. */
const CHANGE_POLL_MS = 1000;
const RELAY = `${location.origin}/relay`;

/** @type {Session} */
export const session = { version: "", urls: [], key: null, admin_key: null, bucket: null };

/** Credentials, which are never stored. */
export const keys = {
  admin: "",
  /** The key of each open bucket, if it needs one. @type {Map<string, string | undefined>} */
  buckets: new Map(),
  events: new EventTarget(),
  /** @param {string} bucket @param {string | undefined} key */
  remember(bucket, key) {
    this.buckets.set(bucket, key);
    this.events.dispatchEvent(new Event("change"));
  },
  /** @param {string} bucket */
  forget(bucket) {
    this.buckets.delete(bucket);
    this.events.dispatchEvent(new Event("change"));
  },
};

const tokenHeader = (token = storedToken()) => ({ "x-kvdb-console": token });

/** @param {Partial<ClientOptions>} options */
const client = (options) => new Client({ urls: RELAY, headers: tokenHeader(), deadline: DEADLINE_MS, ...options });

/** Fails unless the console accepts the token. @param {string} token */
export const verifyToken = (token) =>
  client({ urls: location.origin, headers: tokenHeader(token) }).request({ path: "/session" });

export async function openSession() {
  const response = await client({ urls: location.origin, deadline: 2000 }).request({ path: "/session" });
  Object.assign(session, response.json());
  keys.admin = session.admin_key ?? keys.admin;
  return session;
}

/** A browser resolves `..`, so that deleting a script of that name would delete its bucket. @param {string} path */
function checkPath(path) {
  if (/[\\\t\n\r]|\/(\.|%2e){1,2}([/?#]|$)/i.test(path)) {
    throw new KvdbError(
      "invalid",
      "a browser cannot request a path with `.`, `..` or a backslash: use the command line",
    );
  }
}

/** Calls the API, with retries. @param {Request} request */
export async function call({ json, deadline = DEADLINE_MS, ...request }) {
  checkPath(request.path);
  const content = json && { body: JSON.stringify(json), headers: { "content-type": "application/json" } };
  return client({ deadline }).request({ ...request, ...content });
}

/** @param {Request} request */
export const adminCall = (request) => call({ key: keys.admin, ...request });

/**
 * Sends a request once, for a response that is streamed or that may have any status.
 * @param {string} path
 * @param {RequestInit} init
 */
export async function relay(path, init) {
  checkPath(path);
  const headers = new Headers(init.headers);
  for (const [name, value] of Object.entries(tokenHeader())) headers.set(name, value);
  return fetch(RELAY + path, { ...init, headers }).catch(() => {
    const reads = ["GET", "HEAD"].includes(init.method ?? "GET");
    throw new KvdbError("connection", "the connection failed", { applied: reads ? "no" : "unknown" });
  });
}

/** A bucket, with the key that opens it. */
export class Bucket {
  /** @type {Rights} */
  rights = { granted: [], prefix: "" };

  /** @param {string} name @param {string | undefined} key */
  constructor(name, key) {
    // Rejects a name that is not valid.
    this.name = client({}).bucket(name).name;
    this.key = key;
  }

  /** True if the key has all these rights. @param {...Right} rights */
  may(...rights) {
    return rights.every((right) => this.rights.granted.includes(right));
  }

  /** The path of a management endpoint. @param {string} endpoint */
  route(endpoint) {
    return `/-/buckets/${this.name}/${endpoint}`;
  }

  /** @param {Request} request */
  call(request) {
    return call({ key: this.key, ...request });
  }

  /** @param {string} path @param {AbortSignal} [signal] @returns {Promise<unknown>} */
  async get(path, signal) {
    return (await this.call({ path, signal })).json();
  }

  /** @param {AbortSignal} [signal] */
  async policy(signal) {
    return /** @type {Policy} */ (await this.get(`/${this.name}?policy`, signal));
  }

  /**
   * Resolves when a key under the prefix may have changed after a revision. Polls while other tabs hold all streams.
   * @param {Bytes} prefix
   * @param {number} since
   * @param {AbortSignal} signal
   */
  async nextChange(prefix, since, signal) {
    const query = { prefix: toArray(prefix), limit: 1 };
    while (!(await tryStream(() => this.#nextCommit(prefix, since, signal)))) {
      await sleep(CHANGE_POLL_MS, signal);
      const response = await this.call({ path: this.route("keys"), query, signal });
      if (/** @type {{revision: number}} */ (response.json()).revision !== since) return;
    }
  }

  /**
   * Resolves when a key under the prefix changes after a revision, or when the watch breaks off. It is not resumed,
   * because the client would load every value if the history were gone.
   * @param {Bytes} prefix
   * @param {number} since
   * @param {AbortSignal} signal
   */
  async #nextCommit(prefix, since, signal) {
    const broken = new AbortController();
    let connections = 0;
    /** @type {ClientOptions["fetch"]} */
    const fetchOnce = (url, init) => {
      if (++connections > 1) broken.abort();
      return fetch(url, init);
    };
    const options = { prefix: toArray(prefix), since, signal: AbortSignal.any([signal, broken.signal]) };
    try {
      const events = client({ fetch: fetchOnce }).bucket(this.name, { key: this.key }).watch(options);
      for await (const event of events) if (event.type === "commit") return;
    } catch (error) {
      if (!broken.signal.aborted) throw error;
    }
  }
}
