// Performs a step of cases.json with the JavaScript client, in Node or a browser. It has no retry code.
import { Client, DeadLetter, Entry, Job, KvdbError, KvdbResponse, LiveUpdate, NULL } from "kvdb";

const clients = new Map();
const HEX = Array.from({ length: 256 }, (_, n) => n.toString(16).padStart(2, "0"));
const STREAMS = ["list", "keys", "batch", "watch", "live", "liveRoute", "watchHolder", "jobs", "deadLetters"];
const blocks = new Map();
let stream, controller, queries, states;

// A live query falls back to an event stream silently, so tests look at its sockets.
const sockets = [];
let handshakesToFail = 0;
globalThis.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(url, handshakesToFail-- > 0 ? "unknown" : protocols);
    sockets.push(this);
  }
};

function decode(_, value) {
  if (value?.$int) return BigInt(value.$int);
  if (value?.$float) return Number(value.$float);
  if (value?.$null) return NULL;
  // A reviver that returns undefined would remove the property.
  for (const name in Object(value) === value ? value : {}) if (value[name]?.$unset) value[name] = undefined;
  if (value?.$hex === undefined) return value;
  return new Uint8Array(value.$hex.length / 2).map((_, n) => parseInt(value.$hex.slice(2 * n, 2 * n + 2), 16));
}

function encode(_, value) {
  if (typeof value === "bigint") return { $int: String(value) };
  if (value instanceof Uint8Array) return { $hex: Array.from(value, (n) => HEX[n]).join("") };
  if (value instanceof Headers) return Object.fromEntries(value);
  if (value instanceof Entry) return { ...value, bytes: undefined, value: value.bytes, ...parsed(value) };
  if ([KvdbResponse, LiveUpdate, Job, DeadLetter].some((kind) => value instanceof kind)) {
    return { ...value, ...parsed(value) };
  }
  if (value instanceof KvdbError) return { ...value, message: value.message, report: `${value.stack} ${value.cause}` };
  return value ?? null;
}

function parsed(content) {
  const text = content.text();
  return { text, json: text.startsWith("{") && text.endsWith("}") ? content.json() : null };
}

function* input({ args: [lines], endless, last }) {
  do yield* lines;
  while (endless);
  if (last === "throw") throw new Error("boom");
  if (last) yield last;
}

async function take(items, count = Infinity) {
  while (items.length < count) {
    const { done, value } = await stream.next();
    if (done) break;
    items.push(value);
  }
}

async function nextValue(items) {
  return (await items.next()).value;
}

/** Returns the sums of concurrent increments, and the values that a watch saw up to `last`. */
async function count(bucket, key, times, workers, last, since) {
  const events = bucket.watch({ prefix: key, since });
  await events.next();
  const [sums, seen] = [[], []];
  const work = async () => {
    for (let n = 0; n < times / workers; n++) sums.push(await bucket.incr(key));
  };
  const observe = async () => {
    for await (const { changes } of events) {
      seen.push(changes[0].entry.json());
      if (seen.at(-1) >= last) break;
    }
  };
  await Promise.all([observe(), ...Array.from({ length: workers }, work)]);
  return { sums, seen };
}

function connect({ timeout, deadline, tls, ...options }, fetchWith) {
  const fetch = tls ? fetchWith?.(tls) : undefined;
  return new Client({ ...options, fetch, timeout: timeout && timeout * 1000, deadline: deadline && deadline * 1000 });
}

/** Returns the keys in turn. "throw" fails, and "hang" never returns. */
function renewer(keys) {
  return async () => {
    const key = keys.shift();
    if (key === "throw") throw new Error("boom");
    return key === "hang" ? new Promise(() => {}) : key;
  };
}

/** Enters the function of `lock` or `register`, which runs until the step `leave`. */
function enter(step, bucket, options) {
  return new Promise((resolve, reject) => {
    const work = (lease) =>
      new Promise((end, fail) => {
        blocks.set(step.as, { lease, end, fail, done });
        resolve({ token: lease.token });
      });
    const done = bucket[step.call](...step.args, options, work);
    done.catch(reject);
  });
}

async function inBlock({ call, fails }, { lease: { held, signal }, end, fail, done }) {
  if (call === "held") return held;
  if (call === "lost") return signal.aborted || new Promise((resolve) => (signal.onabort = () => resolve(true)));
  if (fails) fail(new Error("boom"));
  else end();
  return done;
}

async function call(step, reply, fetchWith) {
  const { call, args = [] } = step;
  const name = JSON.stringify(step.client);
  if (!clients.has(name)) clients.set(name, connect(step.client, fetchWith));
  const client = clients.get(name);
  const bucket = client.bucket(step.bucket, { key: step.key });
  const target = "index" in step ? bucket.index(step.index) : "queue" in step ? bucket.queue(step.queue) : bucket;
  const options = { ...step.options };
  if (options.idle) options.idle *= 1000;
  if (options.deadline) options.deadline *= 1000;
  if (step.renewals) options.renewKey = renewer(step.renewals);
  if (step.recordStates) {
    states = [];
    options.onState = (state, error) => states.push(error ? `${state} ${error.code}` : state);
  }
  if (options.idempotencyKey === false) options.idempotencyKey = null;
  if (step.cancelAfter) options.signal = AbortSignal.timeout(step.cancelAfter * 1000);
  if (step.abortable) options.signal = (controller = new AbortController()).signal;
  if (step.handshakesToFail) handshakesToFail = step.handshakesToFail;
  if (STREAMS.includes(call)) {
    await stream?.return();
    if (call === "liveRoute") stream = client.live(...args, options);
    else stream = target[call](...(call === "batch" ? [input(step)] : args), options);
  }
  if (call === "liveMany") queries = args.map((one) => bucket.live(...one));
  if (STREAMS.includes(call) || call === "next") await take((reply.value = []), step.take);
  else if (call === "liveMany" || call === "nextOfEach") reply.value = await Promise.all(queries.map(nextValue));
  else if (call === "lock" || call === "register") reply.value = await enter(step, bucket, options);
  else if (["held", "lost", "leave"].includes(call)) reply.value = await inBlock(step, blocks.get(step.as));
  else if (call === "states") reply.value = states;
  else if (call === "close") await stream?.return();
  else if (call === "abort") await Promise.all([stream.next(), setTimeout(() => controller.abort())]);
  else if (call === "sockets") reply.value = sockets.filter((one) => one.readyState === WebSocket.OPEN).length;
  else if (call === "count" && target === bucket) reply.value = await count(bucket, ...args);
  else if (call === "request") reply.value = await client.request({ method: args[0], path: args[1], ...options });
  else if (call === "createBucket") reply.value = (await client.createBucket(options)).name;
  else reply.value = await target[call](...args, options);
}

export async function perform(text, fetchWith) {
  const reply = {};
  try {
    await call(JSON.parse(text, decode), reply, fetchWith);
  } catch (error) {
    reply.error = error instanceof KvdbError ? error : { crash: String(error.stack ?? error) };
  }
  return JSON.stringify(reply, encode);
}
