// The cluster's members, backup and load. It changes nothing: operations appear as commands.

import { fill, h, liveView } from "../lib/dom.js";
import { count, dateTime, duration, number, shellWord, size } from "../lib/format.js";
import { copyable } from "../ui/controls.js";
import { empty, loading, notice } from "../ui/feedback.js";
import { badge, card, facts, muted, remark, table } from "../ui/layout.js";
import { code, showMessage } from "../ui/text.js";
import { charts } from "./charts.js";
import { failedJobsCard } from "./failed-jobs.js";
import { actingLeader, isQuarantined, monitorCluster } from "./status.js";
import { isTls, liveUrls } from "./urls.js";

/** @import { Backup, ClusterStatus, Member } from "../types.js" */

const CERTIFICATE_WARNING_MS = 30 * 86_400_000;

/** @param {AbortSignal} signal */
export function clusterPage(signal) {
  const [overview, warnings, backup, commands] = [
    h("div", "figures"),
    h("div", "slot stack"),
    h("div"),
    h("div", "pad stack"),
  ];
  const showOverview = liveView(overview, facts);
  const showWarnings = liveView(warnings, (/** @type {string[]} */ all) =>
    all.map((text) => notice("warning", showMessage(text))),
  );
  const tasks = h("div", "slot stack");
  const showTasks = liveView(tasks, (/** @type {string[]} */ all) =>
    all.length > 0 ? card("In progress", null, h("div", "pad stack", ...all.map((text) => h("p", {}, text)))) : null,
  );
  const failed = h("div", "slot");
  const showFailed = liveView(failed, (/** @type {number} */ total) => total > 0 && failedJobsCard(total, signal));
  const showBackup = liveView(backup, backupFacts);
  const showCommands = liveView(commands, operations);
  const members = memberTable();
  /** @type {number[]} */
  let alive = [];
  const dashboard = h(
    "div",
    "stack",
    warnings,
    overview,
    card("Members", null, members.element),
    failed,
    tasks,
    charts(() => alive, signal),
    h(
      "div",
      "columns",
      card("Backup", null, backup),
      card("Operations", h("span", "hint", "With KVDB_ADMIN_KEY set"), commands),
    ),
  );
  const state = h("div");
  const showState = liveView(state, (/** @type {keyof typeof STATES | null} */ name) => name && STATES[name]());
  const identity = h("span", "hint");

  monitorCluster(signal, ({ status, health, denied, error }) => {
    dashboard.hidden = !status;
    showState(status ? null : denied ? "denied" : error ? "failed" : "loading");
    alive = status?.members.filter((member) => member.alive).map(({ id }) => id) ?? [];
    if (!status) return;
    const { term, committed_index: committed } = status;
    const leader = actingLeader(status);
    fill(identity, `${status.cluster_id} · as node ${status.node_id} sees it`);
    showOverview({
      State: health.text,
      Leader: leader === null ? "None" : `Node ${leader}`,
      "Members alive": `${alive.length} of ${status.members.length}`,
      "Voters that may fail": number(status.health.failure_tolerance),
      Term: number(term),
      "Committed entries": number(committed),
    });
    showWarnings(warningsOf(status, isQuarantined(status)));
    members.update(
      status.members.map((member) => ({
        ...member,
        role: member.id === leader ? "leader" : member.role,
        quarantined: isQuarantined(status, member.id),
      })),
    );
    showTasks(tasksOf(status.members));
    showFailed(status.failed_jobs ?? 0);
    showBackup(status.backup);
    const successor = status.members.find(
      ({ id, role, alive }) => id !== leader && role === "voter" && alive && !isQuarantined(status, id),
    )?.id;
    showCommands({ successor: leader === null ? undefined : successor, urls: liveUrls(status) });
  });
  const head = h("div", "page-head", h("div", "row", h("h1", {}, "Cluster"), identity));
  return { element: h("div", "column", head, h("div", "page", state, dashboard)) };
}

const STATES = {
  loading,
  failed: () => empty("cluster", "No status", "It appears as soon as a node responds again."),
  denied: () =>
    empty(
      "lock",
      "The status is denied",
      showMessage(
        "A proxy rejects `/-/cluster`. To see the members and charts, start the console with a node's own `--url`.",
      ),
    ),
};

/** @param {ClusterStatus} status @param {boolean} quarantined True if the node that responded is quarantined. */
const warningsOf = ({ no_quorum_reason: reason, health }, quarantined) => [
  ...(reason ? [quarantined ? reason : `The cluster accepts no writes: ${reason}`] : []),
  ...health.reasons.map(({ message }) => message).filter((message) => message !== reason),
];

/** @type {Record<string, string>} */
const TASKS = {
  snapshot: "Receiving a snapshot",
  snapshot_check: "Verifying the snapshot",
  base: "Copying a base of the backup",
  scrub: "Scrubbing",
};

/** @param {Member[]} members @returns {string[]} */
const tasksOf = (members) =>
  members.flatMap(({ id, progress = [] }) =>
    progress.map(({ task, done_bytes: done, total_bytes: total, bytes_per_second: rate, seconds_left: left }) => {
      const amount = total === null ? size(done) : `${size(done)} of ${size(total)}`;
      const time = left === null ? "" : `, ${duration(left)} left`;
      return `Node ${id} · ${TASKS[task] ?? task}: ${amount}, ${size(rate)}/s${time}`;
    }),
  );

function memberTable() {
  const unknown = () => muted("–");
  const time = (/** @type {number | null | undefined} */ ms) =>
    typeof ms === "number" ? `${number(ms)} ms` : unknown();
  return table({
    Node: (/** @type {Member & {quarantined?: boolean}} */ { id, url }) => [h("b", {}, id), " ", muted(code(url))],
    Role: ({ role }) => badge(role, role === "leader" ? "accent" : ""),
    State: ({ alive, silent_ms: silent, quarantined }) => {
      if (quarantined) return badge("quarantined", "danger");
      if (alive) return badge("alive", "good");
      return badge(`silent${silent ? ` for ${duration(Math.round(silent / 1000))}` : ""}`, "danger");
    },
    Lag: ({ alive, lag_entries: lag }) =>
      lag === null || !alive ? unknown() : `${number(lag)} ${lag === 1 ? "entry" : "entries"}`,
    "Round trip": ({ round_trip_ms: ms }) => time(ms),
    "Disk sync": ({ alive, sync_ms: ms }) => (alive ? time(ms) : unknown()),
    "Free disk": ({ disk_free_bytes: free, disk_size_bytes: total }) =>
      free === null || !total ? unknown() : [size(free), muted(` of ${size(total)}`)],
    Certificate: ({ certificate_ends_at: end }) => (end ? certificate(end) : unknown()),
    Scrub: ({ data }) =>
      data ? badge(data, data === "sound" ? "good" : data === "damaged" ? "danger" : "warning") : unknown(),
    Version: ({ version }) => version ?? unknown(),
  });
}

/** @param {number} end */
function certificate(end) {
  const left = end - Date.now();
  if (left > CERTIFICATE_WARNING_MS) return `until ${dateTime(end).slice(0, 10)}`;
  return left > 0
    ? badge(`${count(Math.floor(left / 86_400_000), "day")} left`, "warning")
    : badge("expired", "danger");
}

/** @param {Backup | undefined} backup */
function backupFacts(backup) {
  if (!backup)
    return remark(showMessage("This node has no continuous backup. Start the nodes with `--backup-to` for one."));
  const failure = (/** @type {string | undefined} */ text) => text && h("span", "problem", showMessage(text));
  return h(
    "div",
    "pad",
    facts({
      Age: duration(backup.age_seconds),
      "Restorable until": backup.restorable_until ? dateTime(backup.restorable_until) : muted("Not yet"),
      Failure: failure(backup.failure),
      Verified:
        failure(backup.verify_failure) ?? (backup.verified_at ? dateTime(backup.verified_at) : muted("Not yet")),
    }),
  );
}

/** @param {{successor: number | undefined, urls: string[]}} targets */
function operations({ successor, urls }) {
  const url = `--url ${shellWord(urls.join(","))}`;
  const tls = "Add the TLS options that the cluster needs: `--ca`, `--cert` and `--cert-key`.";
  return [
    successor && copyable("Transfer leadership", `kvdb cluster transfer ${successor} ${url}`),
    copyable("Check every member's data", `kvdb cluster check ${url}`),
    copyable("Add a member", `kvdb cluster add PEER_ADDRESS ${url}`),
    urls.some(isTls) && h("p", "hint", showMessage(tls)),
  ];
}
