// The section Queues.

import { fromFields } from "../lib/bytes.js";
import { h, liveView } from "../lib/dom.js";
import { count, dateTime, duration, number } from "../lib/format.js";
import { action, button } from "../ui/controls.js";
import { ask, inform } from "../ui/dialog.js";
import { empty, toast } from "../ui/feedback.js";
import { card, facts, muted, remark, table } from "../ui/layout.js";
import { code, showBlock, showBody, showText } from "../ui/text.js";
import { PAGE, livePages, namedSection, pathOf } from "./names.js";

/** @import { Bucket } from "../api.js" */
/** @import { DeadLetter, QueueCounts } from "../types.js" */
/** @import { Kind } from "./names.js" */

/** @type {Kind<QueueCounts>} */
const QUEUES = {
  id: "queues",
  title: "Queues",
  none: () => empty("inbox", "No queues here", "A queue is listed while it has jobs or dead letters."),
  read: async (bucket, name, signal) =>
    /** @type {QueueCounts} */ (await bucket.get(pathOf(bucket, "queues", name), signal)),
  columns: {
    Due: ({ due }) => number(due),
    Delayed: ({ delayed }) => number(delayed),
    Leased: ({ leased }) => number(leased),
    Dead: ({ dead }) => h("span", dead > 0 ? "problem" : "", number(dead)),
    "Oldest due": ({ oldest_due_age: age }) => (age === null ? muted("none") : duration(Math.round(age))),
  },
  page: queuePage,
};

/** @param {Bucket} bucket @param {AbortSignal} signal */
export const queuesSection = (bucket, signal) => namedSection(QUEUES, bucket, signal);

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} signal */
function queuePage(bucket, name, signal) {
  const [figures, errors, none] = [h("div", "figures"), h("div", "slot"), remark("No dead letters here.")];
  const showCounts = liveView(figures, (/** @type {QueueCounts} */ counts) =>
    facts(Object.fromEntries(Object.entries(QUEUES.columns).map(([label, render]) => [label, render(counts)]))),
  );
  const letters = letterTable(bucket, name, (change) => action(errors, errors, () => change().then(list.reload))());
  const all = button("Redrive all", () => redriveAll(bucket, name).then((done) => done && list.restart()));
  all.hidden = none.hidden = true;
  const list = livePages(signal, async (cursor, round) => {
    const counts = await QUEUES.read(bucket, name, round);
    const path = `${pathOf(bucket, "queues", name)}/dead`;
    const response = await bucket.call({ path, query: { cursor, limit: PAGE }, signal: round });
    const page = /** @type {{jobs: DeadLetter[], cursor?: string}} */ (response.json());
    showCounts(counts);
    letters.update(page.jobs);
    [all.hidden, none.hidden] = [counts.dead === 0, page.jobs.length > 0];
    return page.cursor;
  });
  return [figures, card("Dead letters", all, errors, letters.element, none, list.elements)];
}

/** @param {Bucket} bucket @param {string} name @param {(change: () => Promise<unknown>) => void} perform */
function letterTable(bucket, name, perform) {
  return table({
    ID: (/** @type {DeadLetter} */ letter) =>
      h("button", { type: "button", class: "link", onclick: () => showLetter(letter) }, code(letter.id)),
    Error: ({ error }) => (error ? h("div", "problem", showText(error)) : muted("unknown")),
    Failed: ({ failed_at: time }) => (time === null ? muted("unknown") : dateTime(time)),
    Attempts: ({ attempts }) => attempts ?? muted("unknown"),
    Actions: ({ id }) => [
      button("Redrive", () => perform(() => redriveOne(bucket, name, id)), { name: `Redrive ${id}` }),
      button("Delete", () => perform(() => remove(bucket, name, id)), { kind: "danger", name: `Delete ${id}` }),
    ],
  });
}

/** @param {DeadLetter} letter */
function showLetter({ id, error, payload, payload_base64: base64 }) {
  const body = showBody(fromFields(payload, base64));
  return inform("Dead letter", facts({ ID: code(id), Error: error && showBlock(error), Payload: body }));
}

/** @param {Bucket} bucket @param {string} name @param {{id?: string, cursor?: string}} query */
async function redrive(bucket, name, query) {
  const response = await bucket.call({ method: "POST", path: `${pathOf(bucket, "queues", name)}/redrive`, query });
  return /** @type {{redriven: number, replaced?: number, cursor?: string}} */ (response.json());
}

/** @param {Bucket} bucket @param {string} name @param {string} id */
async function redriveOne(bucket, name, id) {
  const { redriven } = await redrive(bucket, name, { id });
  if (redriven === 0) throw new Error("Nothing was sent back: the dead letter was already redriven or deleted.");
  toast("Sent 1 job back");
}

/** Resolves to true if it was confirmed and succeeded. @param {Bucket} bucket @param {string} name */
function redriveAll(bucket, name) {
  const effect = " become due, with fresh attempts. Those that a push has replaced stay here.";
  const body = h("p", {}, "The dead letters of ", code(name), effect);
  // After a failed batch, another try continues here, so that a job that has died again is not sent twice.
  /** @type {string | undefined} */
  let cursor;
  let total = 0;
  let replaced = 0;
  async function run() {
    do {
      const batch = await redrive(bucket, name, { cursor });
      total += batch.redriven;
      replaced += batch.replaced ?? 0;
      cursor = batch.cursor;
    } while (cursor);
    const left = `. Left ${count(replaced, "dead letter")} that a push has replaced: redrive or delete each in its row.`;
    toast(`Sent ${count(total, "job")} back${replaced > 0 ? left : ""}`);
  }
  return ask({ title: "Redrive all dead letters?", body, verb: "Redrive all", run });
}

/** @param {Bucket} bucket @param {string} name @param {string} id */
async function remove(bucket, name, id) {
  const body = h("p", {}, code(id), " and its payload are deleted, and cannot be sent back.");
  const txn = [{ delete: `${name}@queue:dead:${id}` }];
  const run = () => bucket.call({ method: "POST", path: `/${bucket.name}`, json: { txn } });
  const question = { title: "Delete this dead letter?", body, verb: "Delete", danger: true, run };
  if (await ask(question)) toast("Dead letter deleted");
}
