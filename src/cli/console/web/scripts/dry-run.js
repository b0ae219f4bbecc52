// Runs the editor's source against live data without committing, and shows what it would do.

import { details, explain } from "../errors.js";
import { fromFields, fromText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { isJson } from "../lib/editable.js";
import { count, dateTime, duration, number, size } from "../lib/format.js";
import { VERBATIM, action, field, form, input, select } from "../ui/controls.js";
import { notice } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { badge, facts, muted } from "../ui/layout.js";
import { showBody, showBytes, showMessage, showText } from "../ui/text.js";
import { appRequest, requestFields, scriptRequest } from "./request-fields.js";

/** @import { Bucket } from "../api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Callers, DryRun, LineCost, Mode, Write } from "../types.js" */
/** @import { Content } from "./request-fields.js" */
/** @typedef {Mode & Callers & {name?: string, source: string}} Script */
/**
 * A request without a `path` calls the script at its own URL. `jobArgs` is JSON, or empty for none.
 * @typedef {(Content & {path?: string, query: string, isAnonymous?: boolean}) | {jobArgs: string}} Call
 */
/**
 * @typedef {object} Subject
 * @property {() => Script} script
 * @property {(message: string) => boolean} onError Gets "" for no error. True if it has shown the message.
 */

const ROLES = { script: "Owner", anonymous: "Anonymous", app: "App", job: "Job" };
const VALUE_SHOWN_MAX = 300;
const OUTPUT_BYTES_MAX = 64 << 10;

/** @param {Bucket} bucket @param {keyof typeof ROLES} initialRole @param {Subject} subject */
export function dryRunTab(bucket, initialRole, subject) {
  const role = select(ROLES, initialRole);
  const target = input({ class: "mono" });
  const args = h("textarea", { ...VERBATIM, rows: 2, placeholder: "{}" });
  const request = requestFields(initialRole === "app" ? "GET" : "POST");
  const [targetField, argsField] = [field("Query", target), field("Arguments as JSON", args)];
  const more = request.folded();
  const result = h(
    "div",
    { class: "stack", "aria-live": "polite" },
    h(
      "p",
      "hint",
      "A dry run executes the editor's text against live data, and commits nothing. Ctrl-Enter starts it.",
    ),
  );
  const start = h("div", {}, h("button", { type: "submit" }, icon("play"), "Run"));

  function adapt() {
    more.hidden = targetField.hidden = role.value === "job";
    argsField.hidden = role.value !== "job";
    targetField.querySelector("label")?.replaceChildren(role.value === "app" ? "Path and query" : "Query");
    request.offerMethodsOf(role.value === "app" ? "app" : "script");
    target.placeholder = role.value === "app" ? "/api/items?limit=10" : "name=value&n=2";
  }
  role.addEventListener("change", adapt);
  adapt();

  /** @returns {Call} */
  function readCall() {
    if (role.value === "job") return { jobArgs: args.value.trim() };
    if (role.value === "app") return appRequest(request.read(), target.value);
    return { ...scriptRequest(request.read(), target.value), isAnonymous: role.value === "anonymous" };
  }

  const run = action(start, result, async () => {
    try {
      const outcome = await dryRun(bucket, subject.script(), readCall());
      subject.onError(outcome.error ?? "");
      fill(result, dryRunResult(outcome));
    } catch (error) {
      if (details(error).code !== "invalid" || !subject.onError(explain(error))) throw error;
      fill(result, h("p", "hint", "The script does not compile. The editor marks the line."));
    }
  });
  const fields = h("div", "row fields", field("Run as", role), targetField, argsField, start);
  return { element: h("div", "stack", form("stack tight", run, fields, more), result), run };
}

/**
 * The API's dry run knows no mode. There, `kvdb.live()` forbids writes as the mode does, and it moves no line.
 * @param {string} source
 */
const withoutWrites = (source) => source.replace(/^\ufeff?(#!.*\r?\n)?/, "$&kvdb.live();");

/** The JSON of a dry run that has the rights of the real call. @param {Script} script @param {Call} call */
function describeCall({ name, source, readonly, run_as, callers = "anyone" }, call) {
  // A job ignores the mode.
  if ("jobArgs" in call) {
    const { jobArgs: args } = call;
    if (args && !isJson(args)) throw new Error('The arguments are not JSON. Enter an object such as {"id": 1}.');
    // Parsing the arguments would round large integers.
    return `${JSON.stringify({ name, source }).slice(0, -1)},"job":{${args && `"args":${args}`}}}`;
  }
  const { body, isAnonymous, ...head } = call;
  if (isAnonymous && callers !== "anyone") {
    throw new Error("An anonymous call is rejected before this script runs, because app.toml does not allow it.");
  }
  return JSON.stringify({
    ...head,
    name,
    source: readonly && !call.path ? withoutWrites(source) : source,
    body_base64: btoa(fromText(body)),
    as: isAnonymous && run_as !== "owner" ? "stranger" : undefined,
  });
}

/** @param {Bucket} bucket @param {Script} script @param {Call} call @returns {Promise<DryRun & {caveat?: string}>} */
export async function dryRun(bucket, script, call) {
  const content = { body: describeCall(script, call), headers: { "content-type": "application/json" } };
  const request = { method: "POST", path: bucket.route("dry-run"), ...content, idempotencyKey: null };
  const response = await bucket.call(request).catch((error) => {
    // The client takes any POST for a write.
    throw Object.assign(error, { applied: "no" });
  });
  // A written number keeps its spelling, such as 1.50.
  const run = JSON.parse(response.text().replace(/(?<=[,{]"value":)-?\d[\d.eE+-]*(?=[,}])/g, '"$&"'));
  // Nothing makes the dry run of an app's request read-only.
  const differs = script.readonly && "path" in call && run.totals.writes + run.totals.jobs > 0;
  return differs ? { ...run, caveat: "The script is read-only, so a real request rejects these writes." } : run;
}

/** @param {number} status */
export const statusBadge = (status) =>
  badge(`Status ${status}`, status < 400 ? "good" : status < 500 ? "warning" : "danger");

/** @param {DryRun & {caveat?: string}} run */
export function dryRunResult(run) {
  const { fuel, micros, memory } = run.cost;
  // A small call fits into memory that the VM has already, so it reports 0.
  const figures = { Time: duration(micros / 1e6), Fuel: number(fuel), ...(memory > 0 && { Memory: size(memory) }) };
  const { totals } = run;
  const output = shownOutput(run);
  const jobs = (run.jobs ?? []).map(({ id, job }) =>
    job
      ? [muted(job.script ? "run " : "send to "), showText(job.script ?? job.endpoint ?? "")]
      : [muted("cancel "), showText(id)],
  );
  return [
    h("div", "row", statusBadge(run.status), h("span", "hint", "Nothing was committed")),
    run.caveat && notice("warning", run.caveat),
    run.error && notice("danger", showMessage(run.error)),
    shorteningNotice(run, output.bytes),
    h("div", "figures small", facts(figures)),
    output.bytes > 0 && part("Output", output.element),
    lines("Reads", run.reads.map(showText), totals.reads, "No keys"),
    lines("Writes", run.writes.map((write) => [showWrite(write), showExpiry(write)].flat()), totals.writes, "No keys"),
    lines("Rejected writes", (run.refused_writes ?? []).map(showMessage), totals.refused_writes),
    lines("Jobs", jobs, totals.jobs),
    lines("Log", run.logs.map(showText), totals.logs),
    lines("Slowest lines", (run.lines ?? []).map(showCost)),
    headerList(Object.entries(run.headers)),
  ];
}

/** The start of a text, or the size of binary data. `bytes` is how much that covers. @param {DryRun} run */
function shownOutput({ output = "", output_base64: base64, totals }) {
  if (base64 !== undefined) {
    const bytes = totals.output_bytes;
    return { bytes, element: h("p", "muted", `${size(bytes)} of binary data`) };
  }
  // This stops before a character that does not fit.
  const { read, written } = new TextEncoder().encodeInto(output, new Uint8Array(OUTPUT_BYTES_MAX));
  return { bytes: written, element: showBody(fromText(output.slice(0, read)), OUTPUT_BYTES_MAX) };
}

/** Says which parts are shortened, and by how much. @param {DryRun} run @param {number} outputBytes Those shown. */
function shorteningNotice(run, outputBytes) {
  const { totals } = run;
  /** @type {[number, number, string][]} */
  const parts = [
    [outputBytes, totals.output_bytes, "bytes of output"],
    [run.reads.length, totals.reads, "reads"],
    [run.writes.length, totals.writes, "writes"],
    [run.refused_writes?.length ?? 0, totals.refused_writes, "rejected writes"],
    [run.jobs?.length ?? 0, totals.jobs, "jobs"],
    [run.logs.length, totals.logs, "log lines"],
  ];
  const notes = parts
    .filter(([shown, total]) => shown < total)
    .map(([shown, total, noun]) => h("p", {}, `${number(shown)} of ${number(total)} ${noun} are shown.`));
  if (notes.length > 0) return notice("warning", notes);
  // A value says itself that it is cut, and binary output is never displayed.
  const isExplained = totals.output_bytes > OUTPUT_BYTES_MAX || run.writes.some((write) => write.truncated);
  return run.truncated && !isExplained && notice("warning", "The result was too large, and is truncated.");
}

/** @param {[string, string][]} headers */
export const headerList = (headers) =>
  lines(
    "Response headers",
    headers.map(([name, value]) => [muted(`${name}: `), showText(value)]),
  );

/** @param {string} title @param {Child} content @param {number} [total] */
function part(title, content, total) {
  const heading = h("h3", {}, total ? `${title} (${number(total)})` : title);
  return h("div", { class: "stack tight", role: "group", "aria-label": title }, heading, content);
}

/**
 * @param {string} title
 * @param {Child[]} items
 * @param {number} [total] Includes the items that the report leaves out.
 * @param {string} [absence] Without it, an empty list is left out.
 */
function lines(title, items, total, absence) {
  if (items.length === 0) return absence && part(title, h("p", "hint", absence));
  return part(
    title,
    h(
      "ul",
      "lines",
      items.map((item) => h("li", {}, item)),
    ),
    total,
  );
}

/** @param {LineCost} cost */
function showCost({ script, line, micros, fuel, reads, writes }) {
  const figures = [duration(micros / 1e6), `${number(fuel)} fuel`, count(reads, "read"), count(writes, "write")];
  return [showText(`${script}:${line}`), muted(` ${figures.join(", ")}`)];
}

/** @param {Write} write */
function showWrite(write) {
  const key = showBytes(fromFields(write.key, write.key_base64));
  // The report has only the start of a large value.
  const over = write.truncated ? "over " : "";
  if (write.value_base64 !== undefined)
    return [key, muted(` = ${over}${size(atob(write.value_base64).length)} of binary data`)];
  if (typeof write.value !== "string") return [key, muted(" is deleted")];
  const rest = write.value.length - VALUE_SHOWN_MAX;
  const value = h("span", "token-string", showText(write.value.slice(0, VALUE_SHOWN_MAX)));
  return [key, muted(" = "), value, rest > 0 && muted(`… ${over}${count(rest, "more character")}`)];
}

/** @param {Write} write */
function showExpiry({ expires_at: time, expiry_changed: hasChanged }) {
  if (time) return muted(`, ${hasChanged ? "now " : ""}expires at ${dateTime(time)}`);
  return hasChanged && muted(", no longer expires");
}
