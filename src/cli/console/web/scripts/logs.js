// The section Logs. It polls, because all tabs share a few connections.

import { toText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { zone } from "../lib/format.js";
import { successive } from "../lib/tasks.js";
import { show } from "../router.js";
import { checkbox, input, select } from "../ui/controls.js";
import { empty, notice, poll } from "../ui/feedback.js";
import { code } from "../ui/text.js";
import { logLine, logsAddress } from "./entries.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Params } from "../router.js" */
/** @import { LogEntry } from "../types.js" */

const REFRESH_MS = 1000;
const ENTRIES_MAX = 500;
const LEVELS = { "": "All levels", warn: "Warnings and errors", error: "Errors" };

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function logsSection(bucket, signal) {
  const script = input({ type: "search", "aria-label": "Script", placeholder: "Script" });
  const request = input({ type: "search", "aria-label": "Request or job ID", placeholder: "Request or job ID" });
  const contains = input({ type: "search", "aria-label": "Text in the message or route", placeholder: "Text" });
  const level = select(LEVELS, "", { "aria-label": "Level" });
  const follow = checkbox("Follow", true);
  const state = h("div", "gutters");
  const partial = h(
    "div",
    { class: "slot", hidden: true },
    notice("warning", "A node did not respond. Its entries are missing."),
  );
  const list = h("ul");
  const limit = h("span", { class: "hint", hidden: true }, `Only the last ${ENTRIES_MAX} entries are shown.`);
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
      contains: contains.value.trim() || undefined,
      level: level.value || undefined,
      limit: ENTRIES_MAX,
      cursor,
    };
    const response = await bucket.call({ path: bucket.route("logs"), query, signal: round });
    if (round.aborted) return;
    const wasAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 40;
    cursor = response.headers.get("x-kvdb-cursor") ?? cursor;
    const entries = /** @type {LogEntry[]} */ (response.json()).slice(-ENTRIES_MAX);
    list.append(...entries.map((entry) => logLine(bucket.name, entry)));
    while (list.childElementCount > ENTRIES_MAX) list.firstElementChild?.remove();
    limit.hidden = list.childElementCount < ENTRIES_MAX;
    none.hidden = list.hasChildNodes();
    partial.hidden = !response.headers.has("x-kvdb-truncated");
    if (wasAtEnd) scroller.scrollTop = scroller.scrollHeight;
  }

  function restart() {
    cursor = undefined;
    none.hidden = limit.hidden = true;
    fill(list);
    fill(state, poll(REFRESH_MS, nextSignal(), refresh));
  }

  /** @param {Bytes} _item @param {Params} query */
  function onRoute(_item, query) {
    const id = toText(query.request ?? "") ?? "";
    if (id !== request.value.trim()) request.value = id;
    restart();
  }
  for (const filter of [script, contains, level]) filter.addEventListener("input", restart);
  request.addEventListener("input", () => show(logsAddress(bucket.name, request.value.trim()), { replace: true }));
  const times = h("span", "hint", `Times in ${zone(Date.now())}`);
  const filters = [script, request, contains, level];
  const toolbar = h("div", "toolbar", filters, h("span", "grow"), limit, times, follow.element);
  return { element: h("div", "column logs gutters", toolbar, state, partial, scroller), select: onRoute };
}
