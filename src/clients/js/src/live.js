import { Call } from "./call.js";
import { parseJson, toBytes } from "./encoding.js";
import { Failure, KvdbError, failureOf } from "./errors.js";
import { checkSize } from "./exchange.js";
import { Recovery } from "./recovery.js";
import { Socket, parseMessage } from "./socket.js";
import { sleep } from "./time.js";
import { KvdbResponse } from "./values.js";

/** @typedef {import("./socket.js").Message} Message */
/** @typedef {(exchange: import("./exchange.js").Exchange) => AsyncIterable<Message>} Reader */

/**
 * @typedef {object} LiveOptions
 * @property {Record<string, string>} [headers]
 * @property {number} [idle] Milliseconds of silence before reconnecting. Default: 25,000; nodes write every 10 s.
 * @property {"websocket" | "sse"} [transport] Default: a WebSocket where a browser would run out of connections.
 * @property {boolean} [latest] Skips an update if a newer one has arrived. A WebSocket always does.
 * @property {number} [deadline] Replaces the client's, and may be `Infinity`. Statuses from 500 are then retried too.
 * @property {(state: import("./recovery.js").LiveState, error?: KvdbError) => unknown} [onState] Gets each change.
 * @property {() => string | Promise<string>} [renewKey] Returns a new credential after a 401.
 * @property {AbortSignal} [signal]
 */

/** The response of a live query at one revision. */
export class LiveUpdate {
  #text;

  /**
   * @param {number} revision
   * @param {string} text
   */
  constructor(revision, text) {
    this.revision = revision;
    this.#text = text;
  }

  text() {
    return this.#text;
  }

  /** Integers beyond 2^53 become bigints. */
  json() {
    return parseJson(this.#text.replace(/^\uFEFF/, ""));
  }
}

/** The parameter keeps the node from running a call that may write. JSON is the format of errors. */
const ACCEPT = "text/event-stream;kvdb=live, application/json";

/**
 * Reconnects until an error is final.
 * @param {import("./nodes.js").Nodes} nodes
 * @param {import("./call.js").RequestOptions} request
 * @param {LiveOptions} options
 * @returns {AsyncGenerator<LiveUpdate, void>}
 */
export async function* live(nodes, request, { headers, idle = 25_000, transport, latest, ...options }) {
  const { deadline, signal } = options;
  const call = new Call(nodes, { ...request, headers: { ...headers, accept: ACCEPT }, signal }, { deadline });
  const recovery = new Recovery(call, options);
  /** @type {Reader} */
  const read = (exchange) => {
    const events = readEvents(exchange.lines(idle, latest));
    return latest ? newest(events) : events;
  };
  const suitsSocket = chooseTransport(nodes, call.headers, transport);
  let last;
  for (;;) {
    try {
      const url = call.aim();
      const { origin } = new URL(url);
      const messages = suitsSocket(url)
        ? preferSocket(call, url, read, nodes.timeout, idle, signal)
        : read(await openStream(call));
      for await (const message of messages) {
        if (signal?.aborted) break;
        if (message.end !== undefined) throw ended(message, origin);
        const { revision = NaN, body } = message;
        if (!Number.isInteger(revision) || typeof body !== "string") throw notLive();
        await recovery.progress();
        // An event stream cannot carry CR, and the transport may change between connections.
        const text = body.replace(/\r\n?/g, "\n");
        if (text !== last) yield new LiveUpdate(revision, (last = text));
      }
      throw new Failure("connection", `${origin} closed the live query: check the node and any proxy`);
    } catch (failure) {
      await recovery.recover(failure);
    } finally {
      call.close();
    }
  }
}

/**
 * Returns a function that tells whether to try a WebSocket for a URL.
 * @param {import("./nodes.js").Nodes} nodes
 * @param {Map<string, string>} headers
 * @param {LiveOptions["transport"]} transport
 * @returns {(url: string) => boolean}
 */
function chooseTransport(nodes, headers, transport) {
  let obstacle = typeof WebSocket === "undefined" ? "this runtime has no WebSocket" : "";
  headers.forEach((_, name) => {
    if (name !== "accept" && name !== "authorization") obstacle = `a WebSocket cannot send the header \`${name}\``;
  });
  if (transport === "websocket" && obstacle) throw new KvdbError("invalid", `${obstacle}: omit \`transport\``);
  if (transport) return () => transport === "websocket";
  const inBrowser = "document" in globalThis || "WorkerGlobalScope" in globalThis;
  return inBrowser && !obstacle && !nodes.fetch ? isHttp1 : () => false;
}

/**
 * Returns true if the browser is known to use HTTP/1.1, and so at most six connections, for a URL.
 * @param {string} url
 */
function isHttp1(url) {
  if (url.startsWith("http:")) return true;
  const page = /** @type {PerformanceNavigationTiming | undefined} */ (performance.getEntriesByType("navigation")[0]);
  return page?.nextHopProtocol === "http/1.1" && new URL(url).origin === location.origin;
}

/**
 * Browsers hide why a handshake failed, so `fetch` repeats the request.
 * @param {Call} call
 * @param {string} url
 * @param {Reader} read
 * @param {number} timeout
 * @param {number} idle
 * @param {AbortSignal} [signal]
 */
async function* preferSocket(call, url, read, timeout, idle, signal) {
  const authorization = call.headers.get("authorization") ?? null;
  let socket = new Socket(url, authorization, signal);
  try {
    if (await socket.opensWithin(timeout)) return yield* socket.messages(idle);
    const exchange = await openStream(call);
    // Either a proxy blocks upgrades, or the node has just come back and this stream would hold one of the six
    // connections for good. A second handshake tells which. It has no timeout: browsers delay it after failures.
    const probe = (socket = new Socket(exchange.url, authorization, signal));
    probe.opened.then((opened) => {
      // The query reconnects instead of adopting the probe, whose first update may be older than the stream's last.
      probe.close();
      if (opened) exchange.close();
    });
    yield* read(exchange);
  } finally {
    socket.close();
  }
}

/**
 * Reads ahead until the exchange closes, and keeps only the latest update and the end.
 * @param {AsyncIterable<Message>} messages
 */
async function* newest(messages) {
  /** @type {Message[]} */
  let unread = [];
  let [done, wake] = [false, () => {}];
  const reading = (async () => {
    for await (const message of messages) {
      unread = message.end === undefined ? [message] : [...unread, message];
      wake();
    }
  })();
  const finish = () => {
    done = true;
    wake();
  };
  reading.then(finish, finish);
  while (!done || unread.length > 0) {
    if (unread.length === 0) await new Promise((resolve) => (wake = () => resolve(undefined)));
    // Lets the reader parse the events that arrived together with this one.
    await sleep(0);
    yield* unread.splice(0);
  }
  await reading;
}

/** @param {Call} call */
async function openStream(call) {
  const exchange = await call.open();
  if (!/^text\/event-stream\b/i.test(exchange.contentType)) throw notLive();
  return exchange;
}

/**
 * Yields each complete event.
 * @param {AsyncIterable<string>} lines
 * @returns {AsyncGenerator<Message, void>}
 */
async function* readEvents(lines) {
  /** @type {string[]} */
  let data = [];
  let [type, revision, size, started] = ["", NaN, 0, false];
  for await (const raw of lines) {
    const line = raw.endsWith("\r") ? raw.slice(0, -1) : raw;
    const [field] = line.split(":", 1);
    const value = line.slice(field.length + 1).replace(/^ /, "");
    if (field === "event") type = value;
    if (field === "id") revision = Number.parseInt(value);
    if (field === "data") {
      checkSize((size += line.length));
      data.push(value);
    }
    if (line) continue;
    if (data.length > 0) {
      const body = data.join("\n");
      if (type === "end") return yield parseMessage(body);
      if (type === "") yield { revision, body };
      // A live query starts with its response, unlike `kvdb.watch`. Later events of other types are skipped.
      else if (!started) throw notLive();
      started = true;
    }
    [data, type, size] = [[], "", 0];
  }
}

/**
 * @param {Message} message
 * @param {string} origin
 */
function ended({ end, status, body = "" }, origin) {
  if (end !== "response" || !status) return new Failure("connection", `${origin} ended the live query: ${end}`);
  return failureOf(new KvdbResponse(status, new Headers({ "x-kvdb-applied": "no" }), toBytes(body), "no"), origin);
}

function notLive() {
  const message = "the response is no live query: call kvdb.live() in the route, or in a script uploaded as read-only";
  return new Failure("not_live", message, { retry: "never" });
}
