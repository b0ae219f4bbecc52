// A form that sends a request to the app, or tries it in a dry run.

import { relay } from "../api.js";
import { UNKNOWN_OUTCOME } from "../errors.js";
import { fromArray } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { dryRun, dryRunResult, headerList, statusBadge } from "../scripts/dry-run.js";
import { appRequest, requestFields } from "../scripts/request-fields.js";
import { readScript } from "../scripts/store.js";
import { action, button, field, form, input, submit } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { notice } from "../ui/feedback.js";
import { card } from "../ui/layout.js";
import { code, showBody } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { App } from "../types.js" */
/** @typedef {{method: string, path: string, query: string, headers: Record<string, string>, body: string}} Request */

/** A watch never ends, so a response is read for a while only. */
const READ_MS = 1000;
const BODY_BYTES_MAX = 1 << 20;
const TIMEOUT_MS = 30_000;
/** A page cannot set these. The relay removes the prefix. */
const RENAMED = /^(cookie|origin|referer)$/;

/** @param {Bucket} bucket @param {App} app */
export function requestCard(bucket, { config: { main } }) {
  const target = input({ class: "mono", value: "/" });
  const fields = requestFields("GET");
  const result = h("div", { class: "slot stack", "aria-live": "polite" });
  const buttons = h("div", "row end");
  const read = () => appRequest(fields.read(), target.value);

  const send = action(buttons, result, async () => {
    const request = read();
    const body = h("p", {}, code(`${request.method} ${request.path}`), " goes to the live app, and its writes commit.");
    if (request.method !== "GET" && !(await ask({ title: "Send this request?", body, verb: "Send" }))) return;
    fill(result, await exchange(bucket, request));
  });
  const tryOut = action(buttons, result, async () => {
    const script = await readScript(bucket, main ?? "");
    if (!script) throw new Error("The app has changed. Reload the page.");
    fill(result, dryRunResult(await dryRun(bucket, script, read())));
  });
  fill(buttons, main && bucket.may("deploy") && button("Dry run", tryOut, { symbol: "play" }), submit("Send"));
  const hint = h(
    "p",
    "hint",
    "Send uses ",
    code(`/~${bucket.name}/`),
    ", which has no cookies, and adds no key. ",
    "A dry run acts as on a bound host, and commits nothing. ",
    "It calls only the main script, so it skips static files and the fallback.",
  );
  const line = h("div", "row fields", fields.method, field("Path and query", target));
  return card("Request", null, form("pad stack", send, line, fields.content, hint, buttons, result));
}

/** Sends a request once, and shows its response. @param {Bucket} bucket @param {Request} request */
async function exchange(bucket, { method, path, query, headers, body }) {
  if (method === "GET" && body) throw new Error("A GET request has no body. Remove it, or choose another method.");
  const renamed = Object.entries(headers).map(([name, value]) => [name.replace(RENAMED, "x-relayed-$&"), value]);
  const init = { method, headers: Object.fromEntries(renamed), body: body || undefined };
  const start = performance.now();
  const response = await relay(`/~${bucket.name}${path}${query && `?${query}`}`, {
    ...init,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const took = duration((performance.now() - start) / 1000);
  const { bytes, isWhole } = await readSome(response);
  const isUnknown = response.headers.get("x-kvdb-applied") === "unknown";
  return [
    h("div", "row", statusBadge(response.status), h("span", "hint", took)),
    isUnknown && notice("danger", UNKNOWN_OUTCOME),
    !isWhole && notice("info", "This is only the start of the response."),
    bytes && showBody(bytes),
    h("details", {}, h("summary", {}, "Headers"), headerList(appHeaders(response.headers))),
  ];
}

/** Undoes the relay's renaming, and leaves out what it adds. @param {Headers} headers @returns {[string, string][]} */
function appHeaders(headers) {
  const relayed = [...headers].filter(([name]) => /^(x-|content-type|etag|allow|retry-after)/.test(name));
  return relayed.map(([name, value]) => [name.replace(/^x-relayed-/, ""), value]);
}

/** @param {Response} response */
async function readSome(response) {
  const reader = response.body?.getReader();
  let [bytes, isWhole] = ["", true];
  const stop = () => {
    isWhole = false;
    reader?.cancel().catch(() => {});
  };
  const timer = setTimeout(stop, READ_MS);
  for (let chunk; (chunk = (await reader?.read().catch(stop))?.value);) {
    bytes += fromArray(chunk);
    if (bytes.length > BODY_BYTES_MAX) stop();
  }
  clearTimeout(timer);
  return { bytes, isWhole };
}
