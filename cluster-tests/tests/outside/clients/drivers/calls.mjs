// Performs a step of cases.json with the JavaScript client, in Node or a browser. It has no retry code.
import { Client, Entry, KvdbError, KvdbResponse, NULL } from "kvdb";

const clients = new Map();
const HEX = Array.from({ length: 256 }, (_, n) => n.toString(16).padStart(2, "0"));
let stream;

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
  if (value instanceof KvdbResponse) return { ...value, ...parsed(value) };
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
  const fetch = tls && fetchWith?.(tls);
  return new Client({ ...options, fetch, timeout: timeout && timeout * 1000, deadline: deadline && deadline * 1000 });
}

async function call(step, reply, fetchWith) {
  const { call, args = [] } = step;
  const name = JSON.stringify(step.client);
  if (!clients.has(name)) clients.set(name, connect(step.client, fetchWith));
  const client = clients.get(name);
  const bucket = client.bucket(step.bucket, { key: step.key });
  const target = "index" in step ? bucket.index(step.index) : bucket;
  const options = { ...step.options };
  if (options.idle) options.idle *= 1000;
  if (options.idempotencyKey === false) options.idempotencyKey = null;
  if (step.cancelAfter) options.signal = AbortSignal.timeout(step.cancelAfter * 1000);
  if (["list", "keys", "batch", "watch"].includes(call)) {
    await stream?.return();
    stream = target[call](...(call === "batch" ? [input(step)] : args), options);
  }
  if (["list", "keys", "batch", "watch", "next"].includes(call)) await take((reply.value = []), step.take);
  else if (call === "close") await stream?.return();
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
