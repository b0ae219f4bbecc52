// Derives rates from two samples of the nodes' usage counters, as `kvdb top` does.

/** @import { Usage, UsageRow } from "../types.js" */
/** @typedef {Omit<UsageRow, "node">} Load The figures are per second. */

/** In the order in which they rank a row. */
const FIGURES = /** @type {const} */ ([
  "running_us",
  "waiting_us",
  "requests",
  "errors",
  "rejected",
  "abandoned",
  "bytes_in",
  "bytes_out",
]);

/** @param {UsageRow} row */
const counterId = ({ node, kind, name }) => `${node} ${kind} ${name}`;

/** Rows with rejections come first. @param {Load} a @param {Load} b */
function busiestFirst(a, b) {
  const figure = FIGURES.find((own) => a[own] !== b[own]);
  return Math.sign(b.rejected) - Math.sign(a.rejected) || (figure ? b[figure] - a[figure] : 0);
}

/**
 * Sums over the nodes that are in both samples, and leaves out idle rows.
 * @param {Usage} before
 * @param {Usage} after
 * @param {number} seconds
 */
export function loadBetween(before, after, seconds) {
  const earlier = new Map(before.rows.map((row) => [counterId(row), row]));
  /** @type {Map<string, Load>} */
  const sums = new Map();
  for (const row of after.rows.filter(({ node }) => before.nodes.includes(node))) {
    const old = earlier.get(counterId(row));
    // The counts start again when their node does.
    const continues = old && FIGURES.every((figure) => old[figure] <= row[figure]);
    const id = `${row.kind} ${row.name}`;
    const sum = { ...row };
    for (const figure of FIGURES) {
      sum[figure] = (sums.get(id)?.[figure] ?? 0) + (row[figure] - (continues ? old[figure] : 0)) / seconds;
    }
    sums.set(id, sum);
  }
  return [...sums.values()].filter((sum) => FIGURES.some((figure) => sum[figure] > 0)).sort(busiestFirst);
}
