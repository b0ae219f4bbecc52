// Derives rates and quantiles from the nodes' Prometheus counters.

/** @typedef {Map<string, number>} Counters `requests`, `errors`, and the latency histogram by its upper bounds. */
/** @typedef {{requests: number, errors: number, p50: number, p99: number}} Rates Latency is NaN without requests. */

/** The console and monitoring systems poll these. */
const MONITORING = /route="(metrics|cluster|health)"/;

/** @param {string} text @returns {Counters} */
export function parseCounters(text) {
  const counters = new Map();
  const add = (/** @type {string} */ name, /** @type {number} */ n) =>
    counters.set(name, (counters.get(name) ?? 0) + n);
  for (const [, name, labels = "", digits] of text.matchAll(/^kvdb_http_(\w+)(\{.*\})? (\S+)$/gm)) {
    const value = MONITORING.test(labels) ? 0 : Number(digits);
    if (name === "requests_total") add("requests", value);
    if (name === "requests_total" && labels.includes('status="5')) add("errors", value);
    // The leader counts these again.
    if (name === "forwards_total" || name === "redirects_total") add("requests", -value);
    if (name === "request_seconds_bucket") add(/le="(.*?)"/.exec(labels)?.[1].replace("+Inf", "Infinity") ?? "", value);
  }
  return counters;
}

/**
 * Sums over the nodes that are in both samples, except one that has restarted in between.
 * @param {Map<number, Counters>} before By node.
 * @param {Map<number, Counters>} after
 * @param {number} seconds
 * @returns {Rates | undefined}
 */
export function ratesBetween(before, after, seconds) {
  /** @type {Counters} */
  const increase = new Map();
  let nodes = 0;
  for (const [node, counters] of after) {
    const old = before.get(node);
    if (!old || (counters.get("Infinity") ?? 0) < (old.get("Infinity") ?? 0)) continue;
    nodes++;
    for (const [name, value] of counters) increase.set(name, (increase.get(name) ?? 0) + value - (old.get(name) ?? 0));
  }
  if (nodes === 0) return undefined;
  const rate = (/** @type {string} */ name) => Math.max(0, increase.get(name) ?? 0) / seconds;
  return {
    requests: rate("requests"),
    errors: rate("errors"),
    p50: quantile(increase, 0.5),
    p99: quantile(increase, 0.99),
  };
}

/** Interpolates within a bucket, as Prometheus does. @param {Counters} counters @param {number} q */
function quantile(counters, q) {
  const buckets = [...counters].map(([bound, total]) => [Number(bound), total]).filter(([bound]) => bound > 0);
  const rank = q * (counters.get("Infinity") ?? 0);
  let [lower, below] = [0, 0];
  for (const [bound, total] of buckets.sort(([a], [b]) => a - b)) {
    if (rank > 0 && total >= rank)
      return bound === Infinity ? lower : lower + ((bound - lower) * (rank - below)) / (total - below);
    [lower, below] = [bound, total];
  }
  return NaN;
}
