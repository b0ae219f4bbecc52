// A script's versions and recent failures.

import { h } from "../lib/dom.js";
import { dateTime, size } from "../lib/format.js";
import { mayDiscard } from "../router.js";
import { button } from "../ui/controls.js";
import { ask, inform } from "../ui/dialog.js";
import { empty, load, notice, toast } from "../ui/feedback.js";
import { badge } from "../ui/layout.js";
import { showBlock, showMessage } from "../ui/text.js";
import { modeInWords, scriptChanges } from "./mode.js";
import { readVersion, requireVersion, scriptPath } from "./store.js";

/** @import { Bucket } from "../api.js" */
/** @import { Failure, Mode, ScriptInfo } from "../types.js" */
/**
 * @typedef {Mode & {bucket: Bucket, name: string, source: string, version: number, isAlwaysOwner: boolean,
 *   signal: AbortSignal}} Current
 */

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
  /** @template {Mode} T @param {T} script */
  const effective = (script) => (current.isAlwaysOwner ? { ...script, run_as: "owner" } : script);
  const changes = () =>
    load(h("div", "stack tight"), signal, async () => [
      h("p", "hint", `From the current version ${current.version} to version ${version}:`),
      scriptChanges(effective(current), effective({ ...info, source: await readVersion(bucket, info, signal) })),
    ]);
  async function rollBack() {
    if (!(await mayDiscard())) return;
    const effect = h("p", {}, "Calls use it from now on, and later versions stay stored.");
    async function run() {
      await requireVersion(bucket, name, current.version);
      await bucket.call({ method: "POST", path: scriptPath(bucket, name), query: { rollback: version } });
      toast(`Rolled back to version ${version}`);
      await onRollback();
    }
    await ask({ title: `Roll back to version ${version}?`, body: [effect, changes()], verb: "Roll back", run });
  }
  const actions = [
    button("Diff", () => inform(`Version ${version}`, changes()), { name: `Diff of version ${version}` }),
    bucket.may("deploy") && button("Roll back", rollBack, { name: `Roll back to version ${version}` }),
  ];
  const summary = h("div", "hint", `${size(info.bytes)} · ${modeInWords(effective(info))}`);
  const label = h("div", "grow", h("b", {}, `Version ${version}`), summary);
  return h("div", "entry", h("div", "row", label, version === current.version ? badge("Current", "good") : actions));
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
