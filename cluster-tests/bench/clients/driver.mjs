// The driver of the clients in Node: `driver.mjs CLIENT URL VALUE`. `Driver` in `__main__.py` describes its input.
// NODE_PATH has the packages.
import { Agent, request } from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";

/** @typedef {Record<string, (argument: number) => Promise<void>>} Works */

const [CLIENT, ADDRESS, VALUE] = process.argv.slice(2);
const AT_ONCE = 32;
/** A call gets its number, and any other work the count of its items. */
const CALLS = ["read", "write", "script"];
// Unlike `import`, it searches NODE_PATH.
const load = createRequire(import.meta.url);

function report() {
  const { user, system } = process.cpuUsage();
  process.stdout.write(`${user + system}\n`);
}

/**
 * @param {unknown} found
 * @param {unknown} wanted
 */
function expect(found, wanted) {
  if (found !== wanted) throw new Error(`expected ${wanted}, but got ${found}`);
}

/** @returns {Promise<Works>} */
async function kvdb() {
  /** @type {typeof import("../../../src/clients/js/src/index.js")} */
  const { Client } = await import(pathToFileURL(load.resolve("kvdb")).href);
  const bucket = new Client({ urls: ADDRESS }).bucket("bench");
  let version = 0;
  return {
    read: async (number) => expect((await bucket.get(`record:${number}`))?.text(), VALUE),
    async write(number) {
      const before = version;
      version = await bucket.set(`written:${number}`, VALUE);
      expect(version > before, true);
    },
    script: async () => expect((await bucket.run("echo", { value: VALUE })).text(), VALUE),
    async list(count) {
      for await (const entry of bucket.list({ prefix: "record:" })) if (entry.text() === VALUE) count--;
      expect(count, 0);
    },
    async batch(count) {
      const lines = Array.from({ length: count }, (_, number) => ({ set: `written:${number}`, value: VALUE }));
      for await (const result of bucket.batch(lines)) if (result.applied === "yes") count--;
      expect(count, 0);
    },
    async watch(count) {
      for await (const { type, changes } of bucket.watch({ prefix: "event" })) {
        if (type === "start") {
          report();
          continue;
        }
        expect(changes[0].entry?.text(), VALUE);
        if (--count === 0) break;
      }
      expect(count, 0);
    },
    async worker(count) {
      const stop = new AbortController();
      await bucket.queue("jobs").work({ signal: stop.signal }, (job) => {
        if (--count === 0) stop.abort();
        // A job that fails stays in the queue, which fails the benchmark.
        expect(job.text(), VALUE);
      });
    },
  };
}

/** @returns {Promise<Works>} */
async function bare() {
  const { hostname, port } = new URL(ADDRESS);
  const agent = new Agent({ keepAlive: true });
  /** @type {(method: string, path: string, body?: string, headers?: Record<string, string>) => Promise<string>} */
  const send = (method, path, body, headers) =>
    new Promise((resolve, reject) => {
      const sent = request({ hostname, port, agent, method, path: `/bench/${path}`, headers }, (response) => {
        expect(response.statusCode, 200);
        let text = "";
        response.on("data", (piece) => (text += piece)).on("end", () => resolve(text));
      });
      sent.on("error", reject).end(body);
    });
  const form = { "content-type": "application/x-www-form-urlencoded" };
  return {
    read: async (number) => expect(await send("GET", `record:${number}`), VALUE),
    write: async (number) => void (await send("PUT", `written:${number}`, VALUE)),
    script: async () => expect(await send("POST", "scripts/echo", `value=${encodeURIComponent(VALUE)}`, form), VALUE),
  };
}

/** @returns {Promise<Works>} */
async function redis() {
  const { Redis } = load("ioredis");
  const client = new Redis(ADDRESS);
  return {
    read: async (number) => expect(await client.get(`record:${number}`), VALUE),
    write: async (number) => expect(await client.set(`written:${number}`, VALUE), "OK"),
    script: async () => expect(await client.fcall("echo", 1, "echo", VALUE), VALUE),
    async batch(count) {
      const pipeline = client.pipeline();
      for (let number = 0; number < count; number++) pipeline.set(`written:${number}`, VALUE);
      for (const [, result] of await pipeline.exec()) if (result === "OK") count--;
      expect(count, 0);
    },
    async watch(count) {
      const channel = client.duplicate();
      await channel.subscribe("event");
      report();
      await new Promise((resolve) => {
        channel.on("message", (/** @type {string} */ _, /** @type {string} */ message) => {
          expect(message, VALUE);
          if (--count === 0) resolve(undefined);
        });
      });
      channel.disconnect();
    },
    async worker(count) {
      const take = ["GROUP", "workers", "one", "COUNT", 1, "STREAMS", "jobs", ">"];
      for (; count > 0; count--) {
        const [[, [[job, fields]]]] = await client.xreadgroup(...take);
        expect(fields[1], VALUE);
        expect(await client.xack("jobs", "workers", job), 1);
      }
    },
  };
}

/** @type {Record<string, () => Promise<Works>>} */
const CLIENTS = { kvdb, bare, redis };
const works = await CLIENTS[CLIENT]();
for await (const line of createInterface({ input: process.stdin })) {
  const [work, count] = [line.split(" ")[0], Number(line.split(" ")[1])];
  // A watch reports once it is open.
  if (work !== "watch") report();
  let next = 0;
  const lane = async () => {
    while (next < count) await works[work](next++);
  };
  await (CALLS.includes(work) ? Promise.all(Array.from({ length: AT_ONCE }, lane)) : works[work](count));
  report();
}
// Open connections would keep the process alive.
process.exit();
