// Explains why jobs do not finish: blocked queues and recent runs.

import { h, liveList, liveView } from "../lib/dom.js";
import { count, dateTime } from "../lib/format.js";
import { repeat } from "../lib/tasks.js";
import { jobLink, logLine } from "../scripts/entries.js";
import { notice, poll } from "../ui/feedback.js";
import { remark } from "../ui/layout.js";
import { code } from "../ui/text.js";
import { findJob } from "./job-store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Job, LogEntry, Scheduler } from "../types.js" */
/** @typedef {{first: Job, waiting: number, isPartial: boolean}} Blockage */

const QUEUES_MS = 5000;
const QUEUED_MAX = 1000;
/** A filter by state may make the node read every job, so with more than these, only the first page is searched. */
const FILTERED_MAX = 10_000;
const QUEUES_MAX = 5;
const RUNS_MS = 1500;
const RUNS_MAX = 20;

/**
 * Names those of the longest queues whose first job has failed or is not due.
 * @param {Bucket} bucket
 * @param {AbortSignal} signal
 */
export function blockedQueues(bucket, signal) {
  const element = h("div", "slot stack");
  const show = liveView(element, (/** @type {Blockage[]} */ all) => all.map((one) => blockage(bucket.name, one)));

  /** @param {AbortSignal} round */
  async function refresh(round) {
    const { jobs } = /** @type {Scheduler} */ (await bucket.get(bucket.route("scheduler"), round));
    const query = { state: jobs > FILTERED_MAX ? undefined : "queued", limit: QUEUED_MAX };
    const response = await bucket.call({ path: bucket.route("jobs/"), query, signal: round });
    /** @type {Map<string, number>} */
    const lengths = new Map();
    for (const { blocked_by: id } of /** @type {Job[]} */ (response.json())) {
      if (id) lengths.set(id, (lengths.get(id) ?? 0) + 1);
    }
    const blocked = [];
    for (const [id, waiting] of [...lengths].sort((a, b) => b[1] - a[1]).slice(0, QUEUES_MAX)) {
      const first = await findJob(bucket, id, round);
      const isStuck = first && (first.error || (first.state === "scheduled" && first.next > Date.now()));
      if (isStuck) blocked.push({ first, waiting, isPartial: response.headers.has("x-kvdb-cursor") });
    }
    show(blocked);
  }
  // The list of jobs reports a failure.
  repeat(QUEUES_MS, signal, refresh, () => show([]));
  return element;
}

/** @param {string} bucket @param {Blockage} blockage */
function blockage(bucket, { first: { id, state, next, error, job }, waiting, isPartial }) {
  const due = state === "sending" ? "is being sent again" : `is ${error ? "retried" : "due"} at ${dateTime(next)}`;
  return notice(error ? "warning" : "info", [
    ["Queue ", code(job.queue ?? ""), " is blocked by ", jobLink(bucket, id)],
    `, which ${state === "failed" ? "has failed" : due}. `,
    `Waiting: ${isPartial ? "at least " : ""}${count(waiting, "job")}.`,
  ]);
}

/** The last attempts, newest first. @param {Bucket} bucket @param {AbortSignal} signal @param {string} [job] */
export function recentRuns(bucket, signal, job) {
  const [list, note] = [h("ul"), h("div")];
  const setRuns = liveList(list, (/** @type {LogEntry} */ run) => logLine(bucket.name, run, job));
  const showNote = liveView(note, (/** @type {string} */ text) => text && remark(text));
  /** @type {LogEntry[]} */
  let runs = [];
  /** @type {string | undefined} */
  let cursor;

  /** @param {AbortSignal} round */
  async function refresh(round) {
    const query = { request: job, limit: RUNS_MAX, cursor };
    const response = await bucket.call({ path: bucket.route("runs"), query, signal: round });
    cursor = response.headers.get("x-kvdb-cursor") ?? cursor;
    const added = /** @type {LogEntry[]} */ (response.json());
    runs = [...added.reverse(), ...runs].slice(0, RUNS_MAX);
    setRuns(runs);
    if (response.headers.has("x-kvdb-truncated")) showNote("A node did not respond. Its runs are missing.");
    else if (runs.length === RUNS_MAX) showNote(`Only the last ${RUNS_MAX} runs are shown.`);
    else showNote(runs.length > 0 ? "" : "No recent runs. Nodes keep them in memory until they restart.");
  }
  return h("div", {}, poll(RUNS_MS, signal, refresh), list, note);
}
