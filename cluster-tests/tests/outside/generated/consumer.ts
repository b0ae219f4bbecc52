// Uses the result of `openapi-typescript openapi.json --output api.ts`.
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

declare const process: { argv: string[] };
const [baseUrl, bucket] = process.argv.slice(2);

const client = createClient<paths>({
  baseUrl,
  headers: { Accept: "application/json", Authorization: "Bearer owner" },
  // Sends a script's parameters as `n=2`. The default is `args[n]=2`, whatever the document says.
  querySerializer: { object: { style: "form", explode: true } },
});
// Bodies are JSON by default.
const asText = { bodySerializer: (body: unknown) => body, headers: { "Content-Type": "text/plain" } };
const at = (key: string) => ({ path: { bucket, key } });

await client.PUT("/{bucket}/{key}", { params: at("a/b c"), body: "héllo", ...asText });
const { data: value } = await client.GET("/{bucket}/{key}", { params: at("a/b c"), parseAs: "text" });
const { error } = await client.GET("/{bucket}/{key}", { params: at("missing") });

await client.PATCH("/{bucket}/{key}", { params: at("apples"), body: 2 });
const { data: sum } = await client.PATCH("/{bucket}/{key}", { params: at("apples"), body: 3, parseAs: "text" });
const { data: keys } = await client.GET("/{bucket}/", { params: { path: { bucket } } });

const path = { bucket, script: "take" };
const source = `
kvdb.incr("apples", -tonumber(kvdb.var.n))
kvdb.say('{"left":' .. kvdb.get("apples") .. '}')`;
await client.PUT("/{bucket}/scripts/{script}", { params: { path }, body: source, parseAs: "text", ...asText });
const { data: script } = await client.POST("/{bucket}/scripts/{script}", {
  params: { path, query: { args: { n: 2 } } },
});

console.log(JSON.stringify({ value, sum, script, keys, error: typeof error === "object" && error.error.code }));
