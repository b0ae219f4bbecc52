// Posts a file with Node's fetch, and prints the response body.
// usage: node fetch.mjs URL bytes|file|stream FILE
import { createReadStream, openAsBlob, readFileSync } from "node:fs";
import { Readable } from "node:stream";

const [url, kind, path] = process.argv.slice(2);
const bodies = {
  bytes: () => readFileSync(path),
  file: () => openAsBlob(path),
  stream: () => Readable.toWeb(createReadStream(path)),
};
const response = await fetch(url, { method: "POST", body: await bodies[kind](), duplex: "half" });
const text = await response.text();
if (response.status !== 200) throw new Error(`status ${response.status}: ${text}`);
process.stdout.write(text);
