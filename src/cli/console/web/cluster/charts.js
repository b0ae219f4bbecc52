// Charts of throughput and latency since the page was opened.

import { call } from "../api.js";
import { fill, h, liveView, svg } from "../lib/dom.js";
import { clockTime, duration, number, zone } from "../lib/format.js";
import { repeat } from "../lib/tasks.js";
import { errorNotice, notice } from "../ui/feedback.js";
import { card } from "../ui/layout.js";
import { showMessage } from "../ui/text.js";
import { parseCounters, ratesBetween } from "./metrics.js";
import { POLL_MS, isDenied } from "./status.js";

/** @import { Counters, Rates } from "./metrics.js" */
/** @typedef {{time: number, rates?: Rates}} Point */

/** Beyond this, every other point of the older half is dropped. */
const POINTS_MAX = 600;
const SPAN_MIN_MS = 30_000;
const SCRAPE_MS = 1500;

/** @param {() => number[]} liveMembers @param {AbortSignal} signal */
export function charts(liveMembers, signal) {
  const [throughput, latency, problem] = [h("div", "chart"), h("div", "chart"), h("div", "slot")];
  const showProblem = liveView(problem, (/** @type {string} */ text) => text && notice("warning", showMessage(text)));
  /** @type {Point[]} */
  let points = [];
  let last = { time: 0, samples: /** @type {Map<number, Counters>} */ (new Map()) };

  function draw() {
    fill(
      throughput,
      chart(points, { requests: "Requests", errors: "5xx" }, (rate) => `${number(rate)}/s`),
    );
    fill(latency, chart(points, { p50: "Median", p99: "99th percentile" }, duration));
  }

  /** @param {AbortSignal} round */
  async function sample(round) {
    const { samples, missing } = await scrape(liveMembers(), round);
    if (round.aborted) return;
    const time = Date.now();
    if (last.samples.size > 0)
      points.push({ time, rates: ratesBetween(last.samples, samples, (time - last.time) / 1000) });
    if (points.length > POINTS_MAX) points = points.filter((_, index) => index % 2 === 0 || index > POINTS_MAX / 2);
    last = { time, samples };
    showProblem(missing.join(" "));
    draw();
  }
  draw();
  repeat(POLL_MS / 2, signal, sample, (error) => fill(problem, errorNotice(error)));
  const scope = () => h("span", "hint", "All nodes, since this page was opened");
  return [problem, h("div", "columns", card("Throughput", scope(), throughput), card("Latency", scope(), latency))];
}

/** One node at a time, to spare the browser's connections. @param {number[]} nodes @param {AbortSignal} signal */
async function scrape(nodes, signal) {
  const samples = new Map();
  const missing = [];
  for (const node of nodes) {
    try {
      const headers = { "x-kvdb-console-node": String(node) };
      samples.set(node, parseCounters((await call({ path: "/metrics", headers, deadline: SCRAPE_MS, signal })).text()));
    } catch (error) {
      const cause = isDenied(error)
        ? "a proxy denies `/metrics`"
        : "its advertised URL does not respond from this machine";
      missing.push(`The charts lack node ${node}: ${cause}.`);
    }
  }
  return { samples, missing };
}

/** The next of 1, 2, 5, 10 and so on. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {Point[]} points
 * @param {Partial<Record<keyof Rates, string>>} labels
 * @param {(value: number) => string} format
 */
function chart(points, labels, format) {
  const names = /** @type {(keyof Rates)[]} */ (Object.keys(labels));
  const series = names.map((name) => points.map(({ rates }) => rates?.[name] ?? NaN));
  const top = roundUp(Math.max(0, ...series.flat().filter(Number.isFinite)) || 1);
  const start = points[0]?.time ?? Date.now();
  const span = Math.max(SPAN_MIN_MS, (points.at(-1)?.time ?? 0) - start);
  const lines = series.map((values, index) => {
    // A gap starts a new line. `h0` makes a single point visible.
    const steps = values.map((value, at) => {
      const place = `${(100 * (points[at].time - start)) / span} ${100 - (100 * value) / top}`;
      return Number.isFinite(value) ? (Number.isFinite(values[at - 1]) ? `L${place}` : `M${place}h0`) : "";
    });
    return svg("path", { class: `series-${index}`, d: steps.join("") });
  });
  const legend = series.map((values, index) => {
    const value = values.at(-1) ?? NaN;
    return h(
      "span",
      `legend series-${index}`,
      `${labels[names[index]]} `,
      h("b", {}, Number.isFinite(value) ? format(value) : "–"),
    );
  });
  const times = [clockTime(start), `${clockTime(start + span)} ${zone(start + span)}`];
  const plot = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }),
    lines.reverse(),
  );
  return [
    h("div", "row", legend),
    h(
      "div",
      { class: "chart-plot", "aria-hidden": true },
      h(
        "div",
        "axis vertical",
        [top, top / 2, 0].map((value) => h("span", {}, value ? format(value) : "0")),
      ),
      plot,
      h("div", "axis horizontal", h("span", {}, times[0]), h("span", {}, times[1])),
    ),
  ];
}
