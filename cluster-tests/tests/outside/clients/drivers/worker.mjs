// The counterpart of worker.py. usage: worker.mjs MODE URLS BUCKET KEY GATE OPTIONS
import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { Client, Defer } from "kvdb";

const [mode, urls, name, key, gate, json] = process.argv.slice(2);
const { deadline = 30, ...options } = JSON.parse(json);
const bucket = new Client({ urls: urls.split(","), key, deadline: deadline * 1000 }).bucket(name);
const queue = bucket.queue("q");
const other = new Client({ urls: urls.split(","), key }).bucket(name);

async function finish(job, way, verdict) {
  const { receipt } = job;
  if (way === "form") await bucket.run("judge", { verdict, receipt });
  if (way === "body") await bucket.run("judge", { verdict }, { body: Buffer.from(JSON.stringify({ receipt })) });
  if (way === "header") await bucket.run("judge", { verdict }, { headers: { "x-job": encodeURIComponent(receipt) } });
  if (way === "other") await other.run("judge", { verdict, receipt });
  if (way === "unrelated") await bucket.run("judge", { verdict });
  if (way === "settle") await queue.ack(job);
  if (way !== "line") return;
  for await (const line of bucket.batch([{ run: "judge", params: { verdict, receipt } }, { get: "k" }])) void line;
}

async function handle(job, { signal } = {}) {
  const text = job.text();
  console.log(`run ${text}`);
  for (const word of text.startsWith("try ") && job.attempt === 1 ? text.split(" ").slice(1) : []) {
    await finish(job, ...word.split(":")).catch(() => {});
  }
  if (text.includes("ack")) await queue.ack(job);
  if (text.includes("pay")) await bucket.run("finish", { receipt: job.receipt, attempt: job.attempt }, { check: true });
  if (text.includes("hang")) await new Promise(() => signal.addEventListener("abort", () => console.log("cancelled")));
  if (text.includes("slow")) await setTimeout(2000);
  if (text.includes("crash")) await setTimeout(500).then(() => process.exit(9));
  if (text.includes("defer") && !existsSync(gate)) throw new Defer(0.25);
  while (text.includes("wait") && !existsSync(gate)) await setTimeout(50, null, { signal });
  if (text.includes("fail")) throw text.includes("oddly") ? undefined : new Error(`boom \ud800${"é".repeat(9000)}`);
  return { "a Defer": new Defer(600), "an error": new Error("boom"), "a generator": (function* () {})() }[text];
}

async function lead() {
  while (!options.signal.aborted) {
    try {
      await bucket.lock("l", options, async ({ signal }) => {
        console.log("leading");
        while (!signal.aborted) await setTimeout(50);
      });
    } catch (error) {
      if (error.code !== "lease_lost") throw error;
      console.log("lost");
    }
  }
}

// Its failure must not end the worker: bbc/sqs-consumer#770.
async function onError(error) {
  console.log(`error ${error?.code ?? "handler"}`);
  throw new Error("the reporter is broken");
}
console.error = () => {};
process.on("warning", (warning) => console.log(warning.name));

if (mode !== "work") {
  const controller = new AbortController();
  options.signal = controller.signal;
  process.on("SIGTERM", () => {
    controller.abort();
    console.log("stopping");
  });
}
try {
  if (mode === "jobs") for await (const job of queue.jobs(options)) await handle(job);
  else if (mode === "lead") await lead();
  else await queue.work({ ...options, onError }, handle);
  console.log("ended");
} catch (error) {
  console.log(`raised ${error.code ?? error}`);
}
