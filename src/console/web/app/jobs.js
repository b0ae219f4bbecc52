// The section Jobs.

import { fill, h, liveView } from "../lib/dom.js";
import { editableJson } from "../lib/editable.js";
import { count, dateTime, duration } from "../lib/format.js";
import { Pages } from "../lib/pages.js";
import { successive } from "../lib/tasks.js";
import { action, button, input, select } from "../ui/controls.js";
import { ask, inform } from "../ui/dialog.js";
import { empty, load, notice, poll, toast } from "../ui/feedback.js";
import { badge, card, cursorPager, table } from "../ui/layout.js";
import { code, showBlock, showMessage, showText } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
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
  /** @param {() => Promise<unknown>} change */
  const perform = (change) => action(errors, errors, () => change().then(reload))();
  const list = jobTable(bucket, perform, signal);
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
  const jobs = card("Jobs", [prefix, state], errors, list.element, none, progress, pager.element);
  return { element: h("div", "page", h("div", "stack", summary, jobs)) };
}

/** @param {JobSpec} job */
export const repetition = ({ cron, timezone, every }) =>
  cron ? `${cron} (${timezone ?? "UTC"})` : every ? `every ${duration(every)}` : "";

/** @param {Bucket} bucket @param {string} id */
const jobPath = (bucket, id) => bucket.route(`jobs/${encodeURIComponent(id)}`);

/** @param {Bucket} bucket @param {(change: () => Promise<unknown>) => void} perform @param {AbortSignal} signal */
function jobTable(bucket, perform, signal) {
  return table({
    ID: (/** @type {Job} */ { id, error }) => [
      h("button", { type: "button", class: "link", onclick: () => showJob(bucket, id, signal) }, code(id)),
      id.startsWith(DECLARED_PREFIX) && h("div", "hint", "To remove it, change app.toml and push"),
      error && h("div", "hint problem", showMessage(error)),
    ],
    Target: ({ job }) => [
      job.script ? code(job.script) : ["Send to ", code(job.endpoint ?? "")],
      h("div", "hint", showText(job.queue ? `queue ${job.queue}` : repetition(job))),
    ],
    State: ({ state }) => badge(state, state === "failed" ? "danger" : state === "sending" ? "accent" : ""),
    Next: ({ state, next }) => state === "scheduled" && dateTime(next),
    Attempts: ({ attempted, job }) => `${attempted} of ${job.attempts}`,
    Actions: ({ id, state }) => {
      const verb = state === "failed" ? "Retry" : "Run now";
      const run = () =>
        bucket.call({ method: "POST", path: jobPath(bucket, id) }).then(() => toast("The job is due now"));
      return [
        ["failed", "scheduled"].includes(state) && button(verb, () => perform(run), { name: `${verb} ${id}` }),
        !id.startsWith(DECLARED_PREFIX) &&
          button("Cancel", () => perform(() => cancel(bucket, id)), { kind: "danger", name: `Cancel ${id}` }),
      ];
    },
  });
}

/** @param {Bucket} bucket @param {string} id @param {AbortSignal} signal */
function showJob(bucket, id, signal) {
  const read = async () =>
    showBlock(editableJson((await bucket.call({ path: jobPath(bucket, id), signal })).text()).shown);
  return inform("Job", load(h("div"), signal, read));
}

/** @param {Bucket} bucket @param {string} id */
async function cancel(bucket, id) {
  const body = h("p", {}, code(id), " is removed and does not run again. A request that was sent is not undone.");
  const run = () => bucket.call({ method: "DELETE", path: jobPath(bucket, id) });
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
  const run = () =>
    bucket.call({
      method: "PUT",
      path: bucket.route("scheduler"),
      json: { paused: !paused, overdue: paused === "copy" ? overdue.value : undefined },
    });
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
      (jobs > 0 || paused) && toggle,
    ),
    !enabled && notice("warning", showMessage("No job starts, because the leader runs with `--jobs off`.")),
  ];
}
