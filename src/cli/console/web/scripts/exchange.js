// A real request to a script or an app, and its response.

import { relay } from "../api.js";
import { UNKNOWN_OUTCOME } from "../errors.js";
import { fromArray } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { count, duration } from "../lib/format.js";
import { notice } from "../ui/feedback.js";
import { showBody } from "../ui/text.js";
import { headerList, statusBadge } from "./dry-run.js";

/** @import { Content } from "./request-fields.js" */
/** @typedef {Content & {target: string}} Request `target` is the path and the query. */

/** A watch never ends, so a response is read for a while only. */
const READ_MS = 1000;
const BODY_BYTES_MAX = 1 << 20;
const TIMEOUT_MS = 30_000;
/** A page cannot set these. The relay removes the prefix. */
const RENAMED = /^(cookie|origin|referer)$/;
const LATE_ERROR = "Nothing was committed: the script asked for an error status after its output.";

/** @param {string} path @param {string} query */
export const withQuery = (path, query) => (query ? `${path}?${query}` : path);

/** Sends a request once, and shows its response. @param {Request} request */
export async function exchange({ method, target, headers, body }) {
  const renamed = Object.entries(headers).map(([name, value]) => [name.replace(RENAMED, "x-relayed-$&"), value]);
  const init = { method, headers: Object.fromEntries(renamed), body: body || undefined };
  const start = performance.now();
  const response = await relay(target, { ...init, signal: AbortSignal.timeout(TIMEOUT_MS) });
  const took = duration((performance.now() - start) / 1000);
  const { bytes, isWhole } = await readSome(response);
  const applied = response.headers.get("x-kvdb-applied");
  // An app's read is never applied.
  const isAppRead = target.startsWith("/~") && ["GET", "HEAD", "OPTIONS"].includes(method);
  const isDiscarded = applied === "no" && response.status < 400 && !isAppRead;
  const rejected = response.headers.get("x-kvdb-refused-writes");
  return [
    h("div", "row", statusBadge(response.status), h("span", "hint", took)),
    applied === "unknown" && notice("danger", UNKNOWN_OUTCOME),
    isDiscarded && notice("danger", LATE_ERROR),
    rejected && notice("warning", `${count(Number(rejected), "write")} of this call failed. See Failures.`),
    !isWhole && notice("info", "This is only the start of the response."),
    bytes && showBody(bytes),
    h("details", {}, h("summary", {}, "Headers"), headerList(ownHeaders(response.headers))),
  ];
}

/** Undoes the relay's renaming, and leaves out what it adds. @param {Headers} headers @returns {[string, string][]} */
function ownHeaders(headers) {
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
