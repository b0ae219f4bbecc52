// A script's versions and recent failures.

import { fill, h } from "../lib/dom.js";
import { dateTime, size } from "../lib/format.js";
import { mayDiscard } from "../router.js";
import { action, button } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { diffView } from "../ui/diff-view.js";
import { empty, load, notice, toast } from "../ui/feedback.js";
import { badge } from "../ui/layout.js";
import { showBlock, showMessage } from "../ui/text.js";
import { readVersion, scriptPath } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Failure, Mode, ScriptInfo } from "../types.js" */
/** @typedef {{bucket: Bucket, name: string, source: string, version: number, signal: AbortSignal}} Current */

/** @param {Mode} mode */
export const modeInWords = ({ readonly, run_as }) => `runs as ${run_as}${readonly ? ", read-only" : ""}`;

/** @param {Current} current @param {() => Promise<void>} onRollback */
export function versionsTab(current, onRollback) {
  const { bucket, name, signal } = current;
  return load(h("div", "stack tight"), signal, async () => {
    const versions = /** @type {ScriptInfo[]} */ (await bucket.get(`${scriptPath(bucket, name)}?versions`, signal));
    return versions.reverse().map((version) => versionEntry(current, version, onRollback));
  });
}

/** @param {Current} current @param {ScriptInfo} info @param {() => Promise<void>} onRollback */
function versionEntry(current, info, onRollback) {
  const { bucket, name, signal } = current;
  const { version } = info;
  const extra = h("div", "slot stack tight");
  const entry = h("div", "entry stack tight");
  const changes = async () => [
    h("p", "hint", `From the current version ${current.version} to version ${version}:`),
    diffView(current.source, await readVersion(bucket, info, signal)),
  ];
  const toggle = () => (extra.hasChildNodes() ? fill(extra) : load(extra, signal, changes));
  const rollBack = action(entry, extra, async () => {
    if (!(await mayDiscard())) return;
    const effect = h("p", {}, `Calls use it from now on. It ${modeInWords(info)}. Later versions stay stored.`);
    const body = [effect, load(h("div", "stack tight"), signal, changes)];
    const run = () => bucket.call({ method: "POST", path: scriptPath(bucket, name), query: { rollback: version } });
    if (!(await ask({ title: `Roll back to version ${version}?`, body, verb: "Roll back", run }))) return;
    toast(`Rolled back to version ${version}`);
    await onRollback();
  });
  const actions =
    version === current.version
      ? badge("Current", "good")
      : [
          button("Diff", toggle, { name: `Diff of version ${version}` }),
          button("Roll back", rollBack, { name: `Roll back to version ${version}` }),
        ];
  const label = h(
    "div",
    "grow",
    h("b", {}, `Version ${version}`),
    h("div", "hint", `${size(info.bytes)} · ${modeInWords(info)}`),
  );
  entry.append(h("div", "row", label, actions), extra);
  return entry;
}

/** @param {Current} current */
export function failuresTab({ bucket, name, signal }) {
  const list = h("div", "stack tight");
  const reload = () =>
    load(list, signal, async () => {
      const response = await bucket.call({ path: `${scriptPath(bucket, name)}?failures`, signal });
      const failures = /** @type {Failure[]} */ (response.json());
      return [
        response.headers.has("x-kvdb-truncated") &&
          notice("warning", "A node did not respond. Its failures are missing."),
        failures.length === 0 && empty("code", "No recent failures", "Failed calls appear here with their traceback."),
        failures.reverse().map(failureEntry),
      ];
    });
  const head = h(
    "div",
    "row",
    h("span", "grow hint", "The last ten of each node, since it started."),
    button("Refresh", reload),
  );
  return h("div", "stack", head, reload());
}

/** @param {Failure} failure */
const failureEntry = ({ time, node, version, caller, status, error, traceback }) =>
  h(
    "div",
    "entry stack tight",
    h("div", "row", badge(String(status), status < 400 ? "warning" : "danger"), dateTime(time)),
    error.split("\n").map((line) => h("p", "wrap", showMessage(line))),
    traceback && showBlock(traceback),
    h("div", "hint", `Version ${version} · caller: ${caller} · node ${node}`),
  );
