// Calls a saved script, and shows the URL and the command that do the same.

import { withLiveUrls } from "../cluster/urls.js";
import { explain } from "../errors.js";
import { fromText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { shellWord } from "../lib/format.js";
import { action, copyable, field, form, input, select, submit } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { code, showMessage } from "../ui/text.js";
import { exchange, withQuery } from "./exchange.js";
import { modeInWords } from "./mode.js";
import { requestFields, scriptRequest } from "./request-fields.js";
import { requireVersion, scriptPath } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Request } from "./exchange.js" */
/** @import { Mode } from "../types.js" */

/**
 * @param {Bucket} bucket
 * @param {() => Mode & {name: string, version: number}} saved
 * @param {AbortSignal} signal
 */
export function callTab(bucket, saved, signal) {
  const caller = select({ ...(bucket.key && { key: "This key" }), anonymous: "Anonymous" });
  const query = input({ class: "mono", placeholder: "name=value&n=2" });
  const fields = requestFields("POST");
  fields.offerMethodsOf("script");
  const hint = h("p", "hint", "This calls the saved version, without any edits, and its writes commit.");
  const [command, result] = [h("div", "stack tight"), h("div", { class: "stack", "aria-live": "polite" }, hint)];
  const start = h("div", {}, submit("Call", ""));
  let origin = "";

  /** @returns {Request} */
  function read() {
    const request = scriptRequest(fields.read(), query.value);
    return { ...request, target: withQuery(scriptPath(bucket, saved().name), request.query) };
  }

  function showCommand() {
    try {
      const request = read();
      const line = curlLine(origin, request, caller.value === "key");
      fill(command, copyable("URL", origin + request.target), copyable("Command", line));
    } catch (error) {
      fill(command, h("p", "hint problem", showMessage(explain(error))));
    }
    return command;
  }

  const call = action(start, result, async () => {
    const [request, script] = [read(), saved()];
    if (caller.value === "key") request.headers.authorization = `Bearer ${fromText(bucket.key ?? "")}`;
    const effect = ` (${modeInWords(script)}) runs on live data, and its writes commit.`;
    const body = h("p", {}, `Version ${script.version} of `, code(script.name), effect);
    if (!script.readonly && !(await ask({ title: "Call this script?", body, verb: "Call" }))) return;
    await requireVersion(bucket, script.name, script.version);
    fill(result, await exchange(request));
  });
  const line = h("div", "row fields", field("Call as", caller), field("Query", query), start);
  const inputs = form("stack tight", call, line, fields.folded());
  inputs.addEventListener("input", showCommand);
  const address = withLiveUrls(signal, ([url]) => {
    origin = url;
    return showCommand();
  });
  return h("div", "stack", inputs, address, result);
}

/**
 * The key is left to a variable, so that the line can be shared.
 * @param {string} origin
 * @param {Request} request
 * @param {boolean} hasKey
 */
function curlLine(origin, { method, target, headers, body }, hasKey) {
  // With a colon, curl would remove a header that is empty.
  const lines = Object.entries(headers).map(([name, value]) => (value ? `${name}: ${value}` : `${name};`));
  return [
    "curl -L",
    ...(/[[\]{}]/.test(origin + target) ? ["--globoff"] : []),
    ...(hasKey ? ['-H "authorization: Bearer $KVDB_KEY"'] : []),
    ...lines.map((line) => `-H ${shellWord(line)}`),
    // Unlike `-d`, this reads no file for a body that begins with `@`.
    ...(method === "POST" ? [`--data-raw ${shellWord(body)}`] : []),
    shellWord(origin + target),
  ].join(" ");
}
