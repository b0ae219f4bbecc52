// The section Jobs.

import { orMissing, requireUnchanged } from "../errors.js";
import { toText } from "../lib/bytes.js";
import { fill, h, liveView } from "../lib/dom.js";
import { editableJson } from "../lib/editable.js";
import { count, dateTime, duration } from "../lib/format.js";
import { Pages } from "../lib/pages.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, show } from "../router.js";
import { jobAddress, jobLink, linkedError, requestLink } from "../scripts/entries.js";
import { action, button, input, select } from "../ui/controls.js";
import { ask, inform } from "../ui/dialog.js";
import { empty, load, notice, poll, toast } from "../ui/feedback.js";
import { badge, card, cursorPager, facts, table } from "../ui/layout.js";
import { code, showBlock, showMessage, showText } from "../ui/text.js";
import { blockedQueues, recentRuns } from "./job-diagnosis.js";
import { cancelJob, jobPath, runJob } from "./job-store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Params } from "../router.js" */
/** @import { Job, JobSpec, Scheduler } from "../types.js" */

const REFRESH_MS = 1500;
const PAGE = 50;
/** Begins the ID of a job in app.toml, which only a push can remove. */
const DECLARED_PREFIX = "app:";
const STATES = { "": "All states", scheduled: "Scheduled", queued: "Queued", sending: "Sending", failed: "Failed" };

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function jobsSection(bucket, signal) {
  const prefix = input({ type: "search", "aria-label": "Filter jobs by ID prefix", placeholder: "ID prefix" });
  const state = select(STATES, "", { "aria-label": "State" });
  const [summary, progress, errors] = [h("div", "stack"), h("div"), h("div", "slot")];
  const advice = ["The scripts of an app create jobs with ", code("kvdb.schedule"), " and ", code("kvdb.send"), "."];
  const none = h("div", { hidden: true }, empty("clock", "No jobs here", advice));
  const nextSignal = successive(signal);
  let pages = new Pages();
  const pager = cursorPager(() => pages, reload);
  const [queues, nextQueuesSignal] = [h("div", "contents"), successive(signal)];
  const reloadQueues = () => fill(queues, blockedQueues(bucket, nextQueuesSignal()));
  /** @param {() => Promise<unknown>} change */
  const perform = (change) => action(errors, errors, () => change().then(reload).then(reloadQueues))();
  const list = jobTable(bucket, perform);
  const showScheduler = liveView(summary, (/** @type {Scheduler} */ scheduler) =>
    schedulerBar(bucket, scheduler, reload),
  );

  /** @param {AbortSignal} round */
  async function refresh(round) {
    const query = { prefix: prefix.value.trim(), state: state.value || undefined, limit: PAGE, cursor: pages.cursor };
    const response = await bucket.call({ path: bucket.route("jobs/"), query, signal: round });
    showScheduler(/** @type {Scheduler} */ (await bucket.get(bucket.route("scheduler"), round)));
    const jobs = /** @type {Job[]} */ (response.json());
    pages.next = response.headers.get("x-kvdb-cursor") ?? undefined;
    pager.update();
    list.update(jobs);
    none.hidden = jobs.length > 0;
  }

  function reload() {
    fill(progress, poll(REFRESH_MS, nextSignal(), refresh));
  }
  for (const filter of [prefix, state]) {
    filter.addEventListener("input", () => {
      pages = new Pages();
      reload();
    });
  }
  reload();
  reloadQueues();

  /** @param {Bytes} id @param {Params} query */
  function onRoute(id, query) {
    if (id && bucket.may("jobs")) showJob(bucket, toText(id) ?? "", signal);
    if (!query.state || !Object.hasOwn(STATES, query.state)) return;
    state.value = query.state;
    state.dispatchEvent(new Event("input"));
  }
  const jobs = card("Jobs", [prefix, state], errors, list.element, none, progress, pager.element);
  const runs = (bucket.may("jobs") || bucket.may("logs")) && card("Recent runs", null, recentRuns(bucket, signal));
  return { element: h("div", "page", h("div", "stack", summary, queues, jobs, runs)), select: onRoute };
}

/** @param {JobSpec} job */
export const repetition = ({ cron, timezone, every }) =>
  cron ? `${cron} (${timezone ?? "UTC"})` : every ? `every ${duration(every)}` : "";

/** @param {JobSpec} job */
const target = (job) => (job.script ? code(job.script) : h("span", {}, "Send to ", code(job.endpoint ?? "")));

/** @param {string} state */
const stateBadge = (state) => badge(state, state === "failed" ? "danger" : state === "sending" ? "accent" : "");

/** @param {Bucket} bucket @param {(change: () => Promise<unknown>) => void} perform */
function jobTable(bucket, perform) {
  return table({
    ID: (/** @type {Job} */ { id, error }) => [
      bucket.may("jobs")
        ? h("button", { type: "button", class: "link", onclick: () => show(jobAddress(bucket.name, id)) }, code(id))
        : code(id),
      id.startsWith(DECLARED_PREFIX) && h("div", "hint", "To remove it, change app.toml and push"),
      error && h("div", "hint problem", linkedError(bucket.name, error, showMessage)),
    ],
    Target: ({ job }) => [target(job), h("div", "hint", showText(job.queue ? `queue ${job.queue}` : repetition(job)))],
    State: ({ state, blocked_by: first }) => [
      stateBadge(state),
      first && h("p", "hint", "blocked by ", jobLink(bucket.name, first)),
    ],
    Next: ({ state, next }) => state === "scheduled" && dateTime(next),
    Attempts: ({ attempted, job }) => `${attempted} of ${job.attempts}`,
    Actions: (seen) => {
      if (!bucket.may("jobs")) return null;
      const { id, state } = seen;
      const verb = state === "failed" ? "Retry" : "Run now";
      const run = () => runJob(bucket, seen).then(() => toast("The job is due now"));
      return [
        ["failed", "scheduled"].includes(state) && button(verb, () => perform(run), { name: `${verb} ${id}` }),
        !id.startsWith(DECLARED_PREFIX) &&
          button("Cancel", () => perform(() => cancel(bucket, seen)), { kind: "danger", name: `Cancel ${id}` }),
      ];
    },
  });
}

/** @param {Bucket} bucket @param {string} id @param {AbortSignal} signal */
async function showJob(bucket, id, signal) {
  const [address, dialog] = [location.hash, new AbortController()];
  const open = AbortSignal.any([signal, dialog.signal]);
  const details = load(h("div", "stack"), open, async () => {
    const response = await orMissing(bucket.call({ path: jobPath(bucket, id), signal: open }));
    if (!response) return h("p", {}, code(id), " has finished, was cancelled, or never existed.");
    return [
      jobFacts(bucket.name, /** @type {Job} */ (response.json())),
      h("details", {}, h("summary", {}, "JSON with payloads"), showBlock(editableJson(response.text()).shown)),
    ];
  });
  await inform("Job", details, card("Runs of this job", null, recentRuns(bucket, open, id)));
  dialog.abort();
  if (location.hash === address) show(bucketLink(bucket.name, "jobs"), { replace: true });
}

/** @param {string} bucket @param {Job} info */
function jobFacts(bucket, { id, state, next, attempted, error, job, ...info }) {
  return facts({
    ID: code(id),
    State: stateBadge(state),
    Target: target(job),
    "Reply script": job.reply && code(job.reply),
    Repeats: repetition(job),
    Queue: job.queue && code(job.queue),
    "Next attempt": state === "scheduled" && dateTime(next),
    "First sent": info.first_sent ? dateTime(info.first_sent) : null,
    Attempts: `${attempted} of ${job.attempts}`,
    "Last error": error && h("span", "problem", linkedError(bucket, error, showMessage)),
    "Idempotency key": job.idempotency_key && code(job.idempotency_key),
    "Created by request": info.request_id && requestLink(bucket, info.request_id),
    "Its route": info.route && code(info.route),
    Trace: info.trace_id && code(info.trace_id),
  });
}

/** @param {Bucket} bucket @param {Job} seen */
async function cancel(bucket, seen) {
  const body = h("p", {}, code(seen.id), " is removed and does not run again. A request that was sent is not undone.");
  const run = () => cancelJob(bucket, seen);
  const question = { title: "Cancel this job?", body, verb: "Cancel job", decline: "Keep job", danger: true, run };
  if (await ask(question)) toast("Job cancelled");
}

/** @param {Bucket} bucket @param {Scheduler} scheduler @param {() => void} reload */
function schedulerBar(bucket, { jobs, failed, paused, enabled, disk_full: isFull }, reload) {
  const verb = paused ? "Resume" : "Pause";
  const overdue = select({ fail: "Mark them as failed", run: "Run them" }, "fail", { "aria-label": "Overdue jobs" });
  const body = {
    request: h("p", {}, "Overdue jobs run at once."),
    copy: [h("p", {}, "This bucket is a copy, so its overdue jobs may have run in the original."), overdue],
    running: h("p", {}, "No job of this bucket starts until you resume. Open requests finish."),
  }[paused ?? "running"];
  async function run() {
    const path = bucket.route("scheduler");
    const current = /** @type {Scheduler} */ (await bucket.get(path));
    requireUnchanged("state of the jobs", [paused], [current.paused]);
    const json = { paused: !paused, overdue: paused === "copy" ? overdue.value : undefined };
    await bucket.call({ method: "PUT", path, json });
  }
  const toggle = button(verb, () => ask({ title: `${verb} all jobs?`, body, verb, run }).then(reload));
  const status = h(
    "span",
    `status ${paused || !enabled || isFull ? "warning" : "good"}`,
    !enabled ? "Off" : paused ? "Paused" : isFull ? "Disk full" : "Running",
  );
  return [
    h(
      "div",
      "row",
      status,
      h("span", "grow hint", `· ${count(jobs, "job")}, ${failed} failed`),
      bucket.may("jobs") && (jobs > 0 || paused) && toggle,
    ),
    !enabled && notice("warning", showMessage("No job starts, because the leader runs with `--jobs off`.")),
  ];
}
