// Polls the cluster's status once for everything that shows it.

import { call } from "../api.js";
import { details } from "../errors.js";
import { repeat } from "../lib/tasks.js";

/** @import { ClusterStatus } from "../types.js" */
/** @typedef {{tone: "" | "good" | "warning" | "danger", text: string}} Health */
/**
 * @typedef {object} Report
 * @property {Health} health
 * @property {ClusterStatus} [status]
 * @property {unknown} [error] Why nothing works.
 * @property {boolean} [denied] True if something in between rejects `/-/cluster`.
 */

export const POLL_MS = 2000;
const DEADLINE_MS = 3000;

/** @type {Set<(report: Report) => void>} */
const listeners = new Set();
/** @type {Report} */
let latest = { health: { tone: "", text: "Connecting" } };
let isPolling = false;

/** Reports now and after every poll. @param {AbortSignal} signal @param {(report: Report) => void} listener */
export function monitorCluster(signal, listener) {
  listeners.add(listener);
  signal.addEventListener("abort", () => listeners.delete(listener));
  listener(latest);
  if (!isPolling) repeat(POLL_MS, new AbortController().signal, refresh, onError);
  isPolling = true;
}

/** True for a rejection that did not come from a node or the console. @param {unknown} error */
export function isDenied(error) {
  const { status = 0, code } = details(error);
  return status >= 400 && status < 500 && code !== "console_token";
}

/** @param {Report} report */
function publish(report) {
  latest = report;
  for (const listener of listeners) listener(report);
}

/** @param {AbortSignal} signal */
async function refresh(signal) {
  const status = /** @type {ClusterStatus} */ (
    (await call({ path: "/-/cluster", deadline: DEADLINE_MS, signal })).json()
  );
  publish({ status, health: healthOf(status) });
}

/** @param {unknown} error */
function onError(error) {
  if (isDenied(error)) publish({ denied: true, health: { tone: "", text: "Status denied" } });
  else publish({ error, health: { tone: "danger", text: "Not connected" } });
}

/** @type {Record<string, Health>} */
const STATES = {
  healthy: { tone: "good", text: "Healthy" },
  attention: { tone: "warning", text: "Needs attention" },
  degraded: { tone: "warning", text: "Degraded" },
  unavailable: { tone: "danger", text: "No quorum" },
};

/** @param {ClusterStatus} status @param {number} [id] Default: the node that responded. */
export const isQuarantined = ({ health, node_id }, id = node_id) =>
  health.reasons.some(({ kind, node }) => kind === "quarantined" && node === id);

/** A node remembers the last leader until another is elected. @param {ClusterStatus} status */
export function actingLeader({ leader, members, health }) {
  const isAlive = members.some(({ id, alive }) => id === leader && alive);
  return isAlive && !health.reasons.some(({ kind }) => kind === "no_quorum") ? leader : null;
}

/** @param {ClusterStatus} status @returns {Health} */
function healthOf(status) {
  const { health } = status;
  // Such a node reports no quorum even if the others have one.
  if (isQuarantined(status)) return { tone: "danger", text: "Node quarantined" };
  if (health.reasons[0]?.kind === "disks_full") return { tone: "danger", text: "Disk full" };
  return STATES[health.state] ?? { tone: "warning", text: "Health unknown" };
}
