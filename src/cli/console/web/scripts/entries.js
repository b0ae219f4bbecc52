// Log entries and errors, with links to their script line, request and job.

import { fromText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { clockTime, dateTime } from "../lib/format.js";
import { bucketLink, queryLink } from "../router.js";
import { muted } from "../ui/layout.js";
import { code, showText } from "../ui/text.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { LogEntry } from "../types.js" */

/** A warning has the kind `log`, and this prefix. */
const WARNING = "warning: ";
const IN_MESSAGE = /script `([\w./-]+)` line (\d+)/;
const IN_TRACEBACK = /^([\w./-]+):(\d+)/;

/** @param {string} bucket @param {string} id */
export const jobAddress = (bucket, id) => bucketLink(bucket, "jobs", fromText(id));

/** @param {string} bucket @param {string} id */
export const logsAddress = (bucket, id) => queryLink(bucket, "logs", { request: fromText(id) });

/** @param {string} bucket @param {string} id */
export const jobLink = (bucket, id) => h("a", { href: jobAddress(bucket, id) }, code(id));

/** @param {string} bucket @param {string} id */
export const requestLink = (bucket, id) =>
  h("a", { href: logsAddress(bucket, id), title: "Show the log of this request" }, code(id));

/**
 * Shows an error, with the first script line that it names as a link to the editor.
 * @param {string} bucket
 * @param {string} text
 * @param {(text: string) => Node | Node[]} show
 * @param {RegExp} [pattern] Captures the script and the line.
 * @returns {Node[]}
 */
export function linkedError(bucket, text, show, pattern = IN_MESSAGE) {
  const match = pattern.exec(text);
  if (!match) return [show(text)].flat();
  const [place, name, line] = match;
  const href = queryLink(bucket, "scripts", { name, line });
  const link = h("a", { href, title: "Show this line of the current source" }, show(place));
  return [show(text.slice(0, match.index)), link, show(text.slice(match.index + place.length))].flat();
}

/** @param {string} bucket @param {LogEntry} entry @param {string} [shownJob] Needs no link. */
export function logLine(bucket, entry, shownJob) {
  const { time, node, script, request, job, route, traceback = [] } = entry;
  const isWarning = entry.kind === "log" && entry.message.startsWith(WARNING);
  const [kind, message] = isWarning ? ["warn", entry.message.slice(WARNING.length)] : [entry.kind, entry.message];
  const text = kind === "error" ? linkedError(bucket, message, showText) : showText(message);
  const stack = traceback.map((line) => h("div", "muted", "  ", linkedError(bucket, line, showText, IN_TRACEBACK)));
  /** @type {Child[]} */
  const origin = [
    route && [showText(route), " · "],
    job && job !== shownJob && ["job ", jobLink(bucket, job), " · "],
    request && [requestLink(bucket, request), " · "],
  ];
  return h(
    "li",
    `log-line ${kind}`,
    h("time", { class: "muted", title: dateTime(time) }, clockTime(time)),
    h("span", "log-script ellipsis", showText(script ?? (job ? "send" : ""))),
    h("div", "grow", kind !== "log" && h("b", {}, `${kind.toUpperCase()} `), text, stack),
    muted(...origin, `node ${node}`),
  );
}
