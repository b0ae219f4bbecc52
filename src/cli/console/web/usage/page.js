// The load of all buckets, or of one bucket's scripts and routes.

import { Bucket, adminCall, keys } from "../api.js";
import { askForAdminKey } from "../buckets/home.js";
import { fill, h } from "../lib/dom.js";
import { number, size } from "../lib/format.js";
import { button, checkbox } from "../ui/controls.js";
import { empty, notice, poll } from "../ui/feedback.js";
import { badge, card, remark, table } from "../ui/layout.js";
import { code, showText } from "../ui/text.js";
import { loadBetween } from "./rates.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Usage } from "../types.js" */
/** @import { Load } from "./rates.js" */
/** @typedef {Record<string, (row: Load) => Child>} Columns */

const REFRESH_MS = 2000;
/** After a longer pause, as in a hidden tab, an average would hide the present load. */
const SAMPLE_AGE_MAX_MS = 20_000;
const ROWS_MAX = 50;
const HINT =
  "Figures are per second, summed over the nodes. " +
  "A bucket's writes run one at a time, so it is saturated when they run for 1,000 ms.";

/** @param {number} rate */
const trouble = (rate) => (rate > 0 ? badge(number(rate), "danger") : 0);

/** @type {Columns} */
const FIGURES = {
  Running: (row) => `${number(row.running_us / 1000)} ms`,
  Waiting: (row) => `${number(row.waiting_us / 1000)} ms`,
  Requests: (row) => number(row.requests),
  Errors: (row) => number(row.errors),
  Rejected: (row) => trouble(row.rejected),
  Abandoned: (row) => trouble(row.abandoned),
  In: (row) => size(row.bytes_in),
  Out: (row) => size(row.bytes_out),
};

/** The operator's view, which needs no bucket's key. @param {string} name Empty for all. @param {AbortSignal} signal */
export function usagePage(name, signal) {
  const head = h("div", "page-head", h("div", "row", h("h1", {}, "Load", name && [" of ", showText(name)])));
  const open = () => new Bucket(name, keys.admin);
  const content = !keys.admin ? locked() : name ? partsCard(open, signal) : bucketsCard(signal);
  return { element: h("div", "column", head, h("div", "page", content)) };
}

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function usageSection(bucket, signal) {
  const content = partsCard(() => bucket, signal);
  return { element: h("div", "page", content) };
}

function locked() {
  const advice = ["A cluster token with ", code("monitor"), " works too. With a bucket's key, open that bucket."];
  return empty("lock", "This page needs the admin key", advice, button("Enter admin key", askForAdminKey));
}

/** @param {AbortSignal} signal */
function bucketsCard(signal) {
  /** @type {Columns} */
  const names = { Bucket: ({ name }) => h("a", { href: `#/load/${name}`, class: "mono" }, showText(name)) };
  return loadCard("Busiest buckets", names, signal, async (round) =>
    (await adminCall({ path: "/-/usage", signal: round })).json(),
  );
}

/** @param {() => Bucket} open May throw, which the card reports. @param {AbortSignal} signal */
function partsCard(open, signal) {
  /** @type {Columns} */
  const names = { Name: ({ name }) => code(name), Kind: ({ kind }) => badge(kind) };
  return loadCard("Scripts and routes", names, signal, (round) => {
    const bucket = open();
    return bucket.get(bucket.route("usage"), round);
  });
}

/**
 * @param {string} title
 * @param {Columns} names The columns before the figures.
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<unknown>} sample
 */
function loadCard(title, names, signal, sample) {
  const rows = table({ ...names, ...FIGURES });
  const follow = checkbox("Follow", true);
  const missing = notice("warning", "A node did not respond. Its load is missing.");
  const partial = h("div", { hidden: true }, missing);
  const note = h("div");
  /** @type {{usage: Usage, time: number} | undefined} */
  let before;

  /** @param {Load[]} all @param {string} textIfNone */
  function draw(all, textIfNone) {
    rows.update(all.slice(0, ROWS_MAX));
    const cut = all.length > ROWS_MAX && `The busiest ${ROWS_MAX} of ${number(all.length)} are shown.`;
    const text = all.length === 0 ? textIfNone : cut;
    fill(note, text && remark(text));
  }

  /** @param {AbortSignal} round */
  async function refresh(round) {
    if (!follow.box.checked) return;
    const after = { usage: /** @type {Usage} */ (await sample(round)), time: performance.now() };
    if (round.aborted || !follow.box.checked) return;
    partial.hidden = !after.usage.partial && !before?.usage.partial;
    if (before && after.time - before.time < SAMPLE_AGE_MAX_MS) {
      draw(loadBetween(before.usage, after.usage, (after.time - before.time) / 1000), "No requests right now.");
    } else {
      draw([], "Measuring…");
    }
    before = after;
  }

  const content = card(title, follow.element, rows.element, note);
  return h("div", "stack", poll(REFRESH_MS, signal, refresh), partial, content, h("p", "hint", HINT));
}
