// A form that sends a request to the app, or tries it in a dry run.

import { fill, h } from "../lib/dom.js";
import { dryRun, dryRunResult } from "../scripts/dry-run.js";
import { exchange, withQuery } from "../scripts/exchange.js";
import { appRequest, requestFields } from "../scripts/request-fields.js";
import { readScript } from "../scripts/store.js";
import { action, button, field, form, input, submit } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { card } from "../ui/layout.js";
import { code } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { App } from "../types.js" */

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
    fill(result, await exchange({ ...request, target: withQuery(`/~${bucket.name}${request.path}`, request.query) }));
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
