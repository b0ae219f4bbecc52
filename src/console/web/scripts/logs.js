// The section Logs. It polls, because all tabs share a few connections.

import { fill, h } from "../lib/dom.js";
import { clockTime, dateTime, zone } from "../lib/format.js";
import { successive } from "../lib/tasks.js";
import { checkbox, input } from "../ui/controls.js";
import { empty, notice, poll } from "../ui/feedback.js";
import { muted } from "../ui/layout.js";
import { code, showText } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { LogEntry } from "../types.js" */

const REFRESH_MS = 1000;
const ENTRIES_MAX = 500;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function logsSection(bucket, signal) {
  const script = input({ type: "search", "aria-label": "Script", placeholder: "Script" });
  const request = input({ type: "search", "aria-label": "Request or job ID", placeholder: "Request or job ID" });
  const follow = checkbox("Follow", true);
  const state = h("div", "gutters");
  const partial = h(
    "div",
    { class: "slot", hidden: true },
    notice("warning", "A node did not respond. Its entries are missing."),
  );
  const list = h("ul");
  const advice = [
    "Lines of ",
    code("print"),
    " and ",
    code("kvdb.log"),
    ", failures and slow calls appear here. ",
    "Nodes keep them in memory until they restart.",
  ];
  const none = h("div", { hidden: true }, empty("lines", "No entries", advice));
  const scroller = h("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Log entries" }, list, none);
  const nextSignal = successive(signal);
  /** @type {string | undefined} */
  let cursor;

  /** @param {AbortSignal} round */
  async function refresh(round) {
    if (cursor !== undefined && !follow.box.checked) return;
    const query = {
      script: script.value.trim() || undefined,
      request: request.value.trim() || undefined,
      limit: ENTRIES_MAX,
      cursor,
    };
    const response = await bucket.call({ path: bucket.route("logs"), query, signal: round });
    if (round.aborted) return;
    const wasAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 40;
    cursor = response.headers.get("x-kvdb-cursor") ?? cursor;
    list.append(.../** @type {LogEntry[]} */ (response.json()).slice(-ENTRIES_MAX).map(logLine));
    while (list.childElementCount > ENTRIES_MAX) list.firstElementChild?.remove();
    none.hidden = list.hasChildNodes();
    partial.hidden = !response.headers.has("x-kvdb-truncated");
    if (wasAtEnd) scroller.scrollTop = scroller.scrollHeight;
  }

  function restart() {
    cursor = undefined;
    none.hidden = true;
    fill(list);
    fill(state, poll(REFRESH_MS, nextSignal(), refresh));
  }
  for (const filter of [script, request]) filter.addEventListener("input", restart);
  restart();
  const times = h("span", "hint", `Times in ${zone(Date.now())}`);
  const toolbar = h("div", "toolbar", script, request, h("span", "grow"), times, follow.element);
  return { element: h("div", "column logs gutters", toolbar, state, partial, scroller) };
}

/** @param {LogEntry} entry */
function logLine({ time, node, kind, script, request, job, message, traceback = [] }) {
  const stack = traceback.map((line) => h("div", "muted", "  ", showText(line)));
  return h(
    "li",
    `log-line ${kind}`,
    h("time", { class: "muted", title: dateTime(time) }, clockTime(time)),
    h("span", "log-script ellipsis", showText(script ?? (job ? "send" : ""))),
    h("div", "grow", kind !== "log" && h("b", {}, `${kind.toUpperCase()} `), showText(message), stack),
    muted(showText(job ? `job ${job}` : (request ?? "")), ` · node ${node}`),
  );
}
