import { Call } from "./call.js";
import { decodeField, parseWire } from "./encoding.js";
import { Failure, KvdbError } from "./errors.js";
import { checkSize } from "./exchange.js";
import { decodeEntry, decodePair } from "./values.js";

/**
 * @typedef {object} Change
 * @property {"set" | "delete" | "expire"} type
 * @property {import("./encoding.js").Key} key
 * @property {import("./values.js").Entry | null} entry The new value of a `set`.
 */

/**
 * @typedef {object} WatchEvent
 * @property {"start" | "commit" | "reset"} type `start` comes first and has no changes. `commit` is one transaction.
 *   `reset` replaces everything seen so far: its changes are all current keys.
 * @property {number} revision Pass it as `since` to continue after this event.
 * @property {Change[]} changes
 */

/**
 * @typedef {object} WatchOptions
 * @property {import("./encoding.js").Key} [prefix]
 * @property {number} [since] Start after this revision. Default: now.
 * @property {boolean} [snapshot] Start with a `reset` instead.
 * @property {number} [idle] Milliseconds of silence before reconnecting. Default: 25,000; nodes write every 10 s.
 * @property {AbortSignal} [signal]
 */

/** @typedef {{revision?: number, started: boolean}} Position */

const READ = { expect: "x-kvdb-revision" };

/**
 * @param {import("./nodes.js").Nodes} nodes
 * @param {import("./call.js").RequestOptions} request
 * @param {WatchOptions} options
 * @returns {AsyncGenerator<WatchEvent, void>}
 */
export async function* watch(nodes, request, { prefix, since, snapshot = false, idle = 25_000 }) {
  /** @type {Position} */
  const position = { revision: since, started: false };
  for (; ; snapshot = true) {
    if (snapshot) {
      // One response, because each page of a list has its own revision.
      const query = { prefix, values: true, limit: Number.MAX_SAFE_INTEGER };
      const reset = await new Call(nodes, { ...request, query }, READ).complete(decodeReset);
      Object.assign(position, { revision: reset.revision, started: true });
      yield reset;
    }
    try {
      yield* follow(new Call(nodes, { ...request, query: { watch: true, prefix } }, READ), position, idle);
    } catch (error) {
      if (!(error instanceof KvdbError && error.code === "revision_gone")) throw error;
    }
  }
}

/**
 * @param {import("./values.js").KvdbResponse} response
 * @returns {WatchEvent}
 */
function decodeReset(response) {
  /** @type {import("./values.js").Entry[]} */
  const entries = parseWire(response.text()).map(decodePair);
  const revision = Number(response.headers.get("x-kvdb-revision"));
  return { type: "reset", revision, changes: entries.map((entry) => ({ type: "set", key: entry.key, entry })) };
}

/**
 * Reconnects at the last complete transaction, until an error is final.
 * @param {Call} call
 * @param {Position} position
 * @param {number} idle
 */
async function* follow(call, position, idle) {
  for (;;) {
    try {
      const exchange = await call.open(undefined, { since: position.revision });
      for await (const event of readEvents(exchange.lines(idle))) {
        call.progress();
        position.revision = event.revision;
        if (event.type === "commit" || !position.started) yield event;
        position.started = true;
      }
      throw new Failure("connection", `${exchange.origin} closed the watch: check the node and any proxy`);
    } catch (failure) {
      await call.recover(failure);
    } finally {
      call.close();
    }
  }
}

/**
 * Groups changes into transactions. Every progress marker becomes a `start`.
 * @param {AsyncIterable<string>} lines
 * @returns {AsyncGenerator<WatchEvent, void>}
 */
async function* readEvents(lines) {
  /** @type {Change[]} */
  let changes = [];
  let [type, size] = ["", 0];
  for await (const line of lines) {
    if (line.startsWith("event:")) type = line.slice(6).trim();
    if (!line.startsWith("data:")) continue;
    const data = parseWire(line.slice(5));
    if (type === "set" || type === "delete" || type === "expire") {
      checkSize((size += line.length));
      const key = decodeField(data, "key") ?? "";
      changes.push({ type, key, entry: decodeEntry(key, data) });
    } else if (type === "commit" || type === "at") {
      yield { type: type === "at" ? "start" : type, revision: Number(data.revision), changes };
      [changes, size] = [[], 0];
    } else if (type === "end") {
      throw ended(data.reason);
    }
  }
}

/** @param {string} reason */
function ended(reason) {
  if (reason === "revoked") {
    const message = "the watch's credential was revoked or has expired: watch again with a new one";
    return new Failure("unauthorized", message, { status: 401, retry: "never" });
  }
  if (reason === "deleted") {
    return new Failure("bucket_not_found", "the watched bucket was deleted", { status: 404, retry: "never" });
  }
  return new Failure("connection", `the node ended the watch: ${reason}`);
}
