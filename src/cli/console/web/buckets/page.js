// The frame of a bucket's sections, and the choice of its key.

import { Bucket, keys, session } from "../api.js";
import { appSection } from "../app/section.js";
import { jobsSection } from "../app/jobs.js";
import { locksSection } from "../coordination/locks.js";
import { queuesSection } from "../coordination/queues.js";
import { lookupSection } from "../data/lookup.js";
import { dataSection } from "../data/section.js";
import { KEY_ERRORS, details, needsKey } from "../errors.js";
import { fill, h } from "../lib/dom.js";
import { count, size } from "../lib/format.js";
import { repeat, successive } from "../lib/tasks.js";
import { readRights } from "../rights.js";
import { bucketLink, hasUnsavedEdits, rebuild } from "../router.js";
import { logsSection } from "../scripts/logs.js";
import { scriptsSection } from "../scripts/section.js";
import { tableSection } from "../table/section.js";
import { action, button, field, form, input, submit } from "../ui/controls.js";
import { ask } from "../ui/dialog.js";
import { clearErrors, empty, load, toast } from "../ui/feedback.js";
import { icon } from "../ui/icons.js";
import { badge, card } from "../ui/layout.js";
import { usageSection } from "../usage/page.js";
import { accessSection } from "./policy.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Right } from "../rights.js" */
/** @import { Params, Route } from "../router.js" */
/** @import { IconName } from "../ui/icons.js" */
/** @typedef {{element: HTMLElement, select?: (item: Bytes, query: Params) => void}} Section */

/** @type {Right[]} */
const BROWSE = ["read", "enumerate"];
/**
 * A section needs all rights of one of its lists.
 * @type {Map<string, [string, IconName, (bucket: Bucket, signal: AbortSignal) => Section, ...Right[][]]>}
 */
const SECTIONS = new Map([
  ["data", ["Data", "bucket", keysSection, ["read"]]],
  ["table", ["Table", "table", tableSection, BROWSE]],
  ["scripts", ["Scripts", "code", scriptsSection, ["code"]]],
  ["logs", ["Logs", "lines", logsSection, ["logs"]]],
  ["load", ["Load", "pulse", usageSection, ["logs"]]],
  ["jobs", ["Jobs", "clock", jobsSection, ["jobs"], ["deploy"]]],
  ["queues", ["Queues", "inbox", queuesSection, BROWSE]],
  ["locks", ["Locks", "flag", locksSection, BROWSE]],
  ["app", ["App", "grid", appSection, ["code"]]],
  ["access", ["Access", "lock", accessSection, ["owner"]]],
]);
const USAGE_MS = 3000;
const KEY_HINT = "The secret key opens everything; a token opens its keys. It stays in this tab's memory.";

/** @param {Route} route @param {AbortSignal} signal */
export function bucketPage(route, signal) {
  const name = route.bucket;
  const title = h("div", "row", h("h1", {}, name));
  const head = h("div", "page-head", title);
  const content = h("div", "column");
  /** @type {(route: Route) => void} */
  let update = (next) => void (route = next);

  load(content, signal, async () => {
    const bucket = await findKey(name, signal).catch((error) => {
      if (details(error).code !== "bucket_not_found") throw error;
    });
    if (bucket === null) return unlockForm(name);
    if (!bucket) {
      const back = h("a", { class: "button", href: "#/" }, "Go to buckets");
      return empty("bucket", "No such bucket", "Check the name, or create the bucket.", back);
    }
    const sections = sectionSwitch(bucket, signal);
    title.append(
      usage(bucket, signal),
      button("Change key", () => changeKey(bucket).then(sections.offer), { kind: "quiet", symbol: "lock" }),
    );
    head.append(sections.navigation);
    update = sections.update;
    update(route);
    return sections.element;
  });
  return { element: h("div", "column", head, content), update: (/** @type {Route} */ next) => update(next) };
}

/** @param {Bucket} bucket @param {AbortSignal} signal */
function keysSection(bucket, signal) {
  return (bucket.may("enumerate") ? dataSection : lookupSection)(bucket, signal);
}

/** @param {Bucket} bucket @param {string} id */
function mayOpen(bucket, id) {
  const [, , , ...needs] = SECTIONS.get(id) ?? [];
  return needs.some((rights) => bucket.may(...rights));
}

/** @param {Bucket} bucket @param {string} id @param {AbortSignal} signal @returns {Section} */
function createSection(bucket, id, signal) {
  const [label, , create] = SECTIONS.get(id) ?? [];
  if (!create) return { element: empty("alert", "No such page", "Choose one above.") };
  if (mayOpen(bucket, id)) return create(bucket, signal);
  return { element: empty("lock", `This key does not open ${label}`, "Choose another page, or Change key.") };
}

/** @param {Bucket} bucket @param {AbortSignal} signal */
function sectionSwitch(bucket, signal) {
  const links = [...SECTIONS].map(([id, [label, symbol]]) =>
    h("a", { href: bucketLink(bucket.name, id), "data-section": id }, icon(symbol), label),
  );
  const element = h("div", "column");
  const nextSignal = successive(signal);
  /** @type {{id: string, section: Section} | undefined} */
  let shown;
  /** @param {Route} route */
  function update({ section: id, item, query }) {
    for (const link of links) link.ariaCurrent = link.dataset.section === id ? "page" : null;
    if (shown?.id !== id) {
      shown = { id, section: createSection(bucket, id, nextSignal()) };
      fill(element, shown.section.element);
    }
    shown.section.select?.(item, query);
  }
  function offer() {
    for (const link of links) link.hidden = !mayOpen(bucket, link.dataset.section ?? "");
  }
  offer();
  return { navigation: h("nav", { "aria-label": "Bucket" }, links), element, update, offer };
}

/** @param {Bucket} bucket @param {AbortSignal} signal */
function usage(bucket, signal) {
  const element = h("span", "grow hint");
  /** @param {AbortSignal} round */
  async function refresh(round) {
    const policy = bucket.may("policy") && (await bucket.policy(round));
    const figures = policy ? `${count(policy.keys, "key")} · ${size(policy.bytes)}` : "Limited access";
    fill(element, figures, policy && policy.disabled && [" ", badge("Disabled", "warning")]);
  }
  repeat(USAGE_MS, signal, refresh, () => fill(element));
  return element;
}

/**
 * Opens a bucket with the key that was used before, that of the command line, or none. Null if none of them fits.
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function findKey(name, signal) {
  const known = [keys.buckets.get(name), session.key].filter((key) => typeof key === "string");
  for (const key of [...new Set(known), undefined]) {
    try {
      const bucket = await open(name, key, signal);
      // A stranger who cannot even browse has come for something that needs a key.
      if (key || bucket.may(...BROWSE)) return remember(bucket);
    } catch (error) {
      if (!needsKey(error)) throw error;
    }
  }
  return null;
}

/** @param {string} name @param {string | undefined} key @param {AbortSignal} [signal] */
async function open(name, key, signal) {
  const bucket = new Bucket(name, key);
  bucket.rights = await readRights(bucket, signal);
  return bucket;
}

/** @param {Bucket} bucket */
function remember(bucket) {
  keys.remember(bucket.name, bucket.key);
  return bucket;
}

/** @param {string} name */
function unlockForm(name) {
  const key = input({ type: "password", required: true });
  const errors = h("div", "slot");
  const buttons = h("div", "row end", submit("Open bucket"));
  const unlock = action(buttons, errors, () => open(name, key.value).then(remember).then(rebuild));
  const fields = form("stack pad", unlock, field("Key or token", key, KEY_HINT), errors, buttons);
  return h("div", "page", h("div", "narrow", card("This bucket needs a key", null, fields)));
}

/** @param {Bucket} bucket */
async function changeKey(bucket) {
  const key = input({ type: "password", required: true });
  const body = field("Key or token", key, KEY_HINT);
  const run = async () => Object.assign(bucket, remember(await open(bucket.name, key.value)));
  if (!(await ask({ title: "Change key", body, verb: "Use key", run }))) return;
  if (!hasUnsavedEdits()) return rebuild();
  clearErrors(KEY_ERRORS);
  toast("Key changed. Your edits are still unsaved.");
}
