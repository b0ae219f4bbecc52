// Reads steps from stdin and writes replies to stdout, one per line.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { perform } from "./calls.mjs";

// Node bundles undici but does not export it. An application would import `Agent` from the package.
new Headers();
const Agent = globalThis[Symbol.for("undici.globalDispatcher.2")].constructor;

function fetchWith(files) {
  const connect = Object.fromEntries(Object.entries(files).map(([name, path]) => [name, readFileSync(path)]));
  const dispatcher = new Agent({ connect });
  return (url, init) => fetch(url, { ...init, dispatcher });
}

for await (const line of createInterface({ input: process.stdin })) console.log(await perform(line, fetchWith));
