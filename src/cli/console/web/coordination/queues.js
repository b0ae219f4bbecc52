// The section Queues.

import { deleteKey, findEntry } from "../data/store.js";
import { fromFields, fromText } from "../lib/bytes.js";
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
/** @typedef {{bucket: Bucket, name: string, id: string, revision: number}} Seen A dead letter of the queue `name`. */

const GONE = "Nothing was done, because the dead letter was already redriven or deleted.";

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

/** @param {Bucket} bucket */
const mayRedrive = (bucket) => bucket.may("write", "delete");

/** @param {Bucket} bucket @param {string} name @param {AbortSignal} signal */
function queuePage(bucket, name, signal) {
  const [figures, errors, none] = [h("div", "figures"), h("div", "slot"), remark("No dead letters here.")];
  const showCounts = liveView(figures, (/** @type {QueueCounts} */ counts) =>
    facts(Object.fromEntries(Object.entries(QUEUES.columns).map(([label, render]) => [label, render(counts)]))),
  );
  /** The revision of the bucket that the table shows. */
  let shown = 0;
  const letters = letterTable(bucket, (change, id) =>
    action(errors, errors, () => change({ bucket, name, id, revision: shown }).then(list.reload))(),
  );
  const all = button("Redrive all", () => redriveAll(bucket, name).then((done) => done && list.restart()));
  all.hidden = none.hidden = true;
  const list = livePages(signal, async (cursor, round) => {
    const counts = await QUEUES.read(bucket, name, round);
    const path = `${pathOf(bucket, "queues", name)}/dead`;
    const response = await bucket.call({ path, query: { cursor, limit: PAGE }, signal: round });
    const page = /** @type {{jobs: DeadLetter[], cursor?: string}} */ (response.json());
    showCounts(counts);
    letters.update(page.jobs);
    shown = Number(response.headers.get("x-kvdb-revision"));
    [all.hidden, none.hidden] = [counts.dead === 0 || !mayRedrive(bucket), page.jobs.length > 0];
    return page.cursor;
  });
  return [figures, card("Dead letters", all, errors, letters.element, none, list.elements)];
}

/** @param {Bucket} bucket @param {(change: (letter: Seen) => Promise<void>, id: string) => void} perform */
function letterTable(bucket, perform) {
  return table({
    ID: (/** @type {DeadLetter} */ letter) =>
      h("button", { type: "button", class: "link", onclick: () => showLetter(letter) }, code(letter.id)),
    Error: ({ error }) => (error ? h("div", "problem", showText(error)) : muted("unknown")),
    Failed: ({ failed_at: time }) => (time === null ? muted("unknown") : dateTime(time)),
    Attempts: ({ attempts }) => attempts ?? muted("unknown"),
    Actions: ({ id }) => [
      mayRedrive(bucket) && button("Redrive", () => perform(redriveOne, id), { name: `Redrive ${id}` }),
      bucket.may("delete") && button("Delete", () => perform(remove, id), { kind: "danger", name: `Delete ${id}` }),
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

/** The key of a dead letter. Fails if that is gone, or holds a later one with the same ID. @param {Seen} letter */
async function entryOf({ bucket, name, id, revision }) {
  const entry = await findEntry(bucket, fromText(`${name}@queue:dead:${id}`));
  if (!entry || entry.version > revision) throw new Error(GONE);
  return entry;
}

/** @param {Seen} letter */
async function redriveOne(letter) {
  await entryOf(letter);
  const { redriven } = await redrive(letter.bucket, letter.name, { id: letter.id });
  if (redriven === 0) throw new Error(GONE);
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
    const advice = "redrive or delete each in its row";
    const left = `. Left ${count(replaced, "dead letter")} that a push has replaced: ${advice}.`;
    toast(`Sent ${count(total, "job")} back${replaced > 0 ? left : ""}`);
  }
  return ask({ title: "Redrive all dead letters?", body, verb: "Redrive all", run });
}

/** @param {Seen} letter */
async function remove(letter) {
  const body = h("p", {}, code(letter.id), " and its payload are deleted, and cannot be sent back.");
  async function run() {
    const { name, version } = await entryOf(letter);
    await deleteKey(letter.bucket, name, version);
  }
  const question = { title: "Delete this dead letter?", body, verb: "Delete", danger: true, run };
  if (await ask(question)) toast("Dead letter deleted");
}
