// Type-checked against the installed package, and never run.
import { Client, KvdbError, NULL, keyText, type Applied, type Entry, type IndexPage, type WatchEvent } from "kvdb";
import type { Allowance, Holder, Job, LiveOptions, LiveUpdate } from "kvdb";

const client = new Client({ urls: ["http://127.0.0.1"], fetch });
const bucket = client.bucket("b", { key: "k" });

export const entry: Entry | null = await bucket.get(new Uint8Array([255]));
export const exists: boolean = await bucket.expire("n", 0.5);
export const sum: number | bigint = await bucket.incr("n", 1n, { ttl: 60 });
export const results: [Entry | null, number] = (await bucket.txn([{ get: "a" }, { set: "b", value: 1 }])).results;
export const events: AsyncIterable<WatchEvent> = bucket.watch({ prefix: "a", since: 1 });
export const entries: AsyncIterable<Entry> = bucket.list({ prefix: "a" });
const options: LiveOptions = { transport: "websocket", idle: 1000 };
export const updates: AsyncIterable<LiveUpdate> = bucket.live("s", { n: 1 }, options);
export const routed: AsyncIterable<LiveUpdate> = client.live("/api", { query: { n: 1 }, key: "" });
export const applied: Applied = new KvdbError("code", "message").applied;

interface Order {
  lines: readonly { sku: string }[];
  note: string | null;
}
declare const order: Order;
await bucket.run("s", order, { consistency: "stale", minRevision: 1 });
bucket.batch([{ run: "s", params: order }]);
bucket.live("s", order);

const read = await bucket.get("k");
const [inTxn] = (await bucket.txn([{ get: "k" }])).results;
if (read && inTxn) await bucket.txn([{ check: "k", version: read.version }, { check: "k", version: inTxn.version }]);
for await (const key of bucket.keys()) keyText(key).startsWith("a");

const index = bucket.index("i");
export const page: IndexPage = await index.page(["a", 1n, true, NULL], { start: NULL, end: 1.5, skip: 1 });
export const records: AsyncIterable<Entry> = index.list([], { reverse: true, consistency: "stale" });
export const version: number | undefined = (await index.get(["a"]))?.version;
export const numbers: [number, number | null] = [await index.count([]), await index.rank("k", [])];
await index.page([], { cursor: page.cursor });

export const fenced: number = await bucket.lock("l", async ({ token }) => token);
export const registered: boolean = await bucket.register("k", "v", { ttl: 5 }, (lease) => lease.held);
export const holders: AsyncIterable<Holder | null> = bucket.watchHolder("l", { deadline: Infinity });
export const jobs: AsyncIterable<Job> = bucket.queue("q").jobs({ ttl: 60 });
export const allowance: Allowance = await bucket.rateLimit("r", { limit: 1, per: 1 });

// @ts-expect-error A lock needs a function to run.
await bucket.lock("l", { ttl: 5 });
// @ts-expect-error A missing value is no query.
await index.get([new URLSearchParams().get("email")]);
// @ts-expect-error The values are required.
await index.count();
await bucket.queue("q").work({ concurrency: 2 }, async (job, { signal }) => signal.aborted || job.text());
// @ts-expect-error The record may not be among the matches.
(await index.rank("k", [])).toFixed();
// @ts-expect-error A listed entry has no version.
for await (const { key, version } of bucket.list()) await bucket.txn([{ check: key, version }]);
// @ts-expect-error The key may be missing.
(await bucket.get("k")).text();
// @ts-expect-error Objects are not values.
await bucket.set("k", {});
// @ts-expect-error The option is misspelt.
await bucket.set("k", "v", { ifVersoin: 1 });
// @ts-expect-error There is no such transport.
bucket.live("s", {}, { transport: "polling" });
// @ts-expect-error `set` needs a value.
await bucket.txn([{ set: "k" }]);
