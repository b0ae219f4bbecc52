// The section Access: the policy in words, its keys and limits, and the bucket's deletion.

import { keys } from "../api.js";
import { requireUnchanged } from "../errors.js";
import { randomKey } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { duration, number, size } from "../lib/format.js";
import { rebuild, show } from "../router.js";
import { button, checkbox, field, input } from "../ui/controls.js";
import { ask, shownOnce } from "../ui/dialog.js";
import { load, notice, toast } from "../ui/feedback.js";
import { badge, card, facts, table } from "../ui/layout.js";
import { showText } from "../ui/text.js";
import { adminKeyPrompt } from "./admin-key.js";
import { tokensCard } from "./tokens.js";

/** @import { Bucket } from "../api.js" */
/** @import { Policy } from "../types.js" */
/** @typedef {keyof typeof KEY_NAMES} KeyField */
/** @typedef {{noun: string, flag: string, right: string}} Access */

export const KEY_NAMES = {
  secret_key: "Secret key",
  write_key: "Write key",
  read_key: "Read key",
  signing_key: "Signing key",
};
/** What can be opened to anonymous callers, by the key that grants it. @type {Partial<Record<KeyField, Access>>} */
const ACCESS = {
  write_key: { noun: "writes", flag: "open_writes", right: "write and delete keys" },
  read_key: { noun: "reads", flag: "open_reads", right: "read keys" },
};
export const STRICT_EFFECT =
  "Every rejected read or write of a script raises an error, and an error status after output fails the call.";

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function accessSection(bucket, signal) {
  const content = load(h("div", "stack"), signal, async () => {
    const policy = await bucket.policy(signal);
    const remove = button("Delete bucket", () => deleteBucket(bucket), { kind: "danger", symbol: "trash" });
    return [
      policy.disabled && disabledNotice(bucket, policy),
      keysCard(bucket, policy),
      strictCard(bucket, policy),
      tokensCard(bucket, policy, signal),
      h(
        "div",
        "columns",
        limitsCard(bucket, policy),
        card(
          "Danger zone",
          remove,
          h("p", "pad muted", "Deleting the bucket removes all its keys, scripts and tokens."),
        ),
      ),
    ];
  });
  return { element: h("div", "page", content) };
}

/** As `kvdb bucket show` says it. @param {Policy} policy */
function anonymousRights({ has_secret_key: secret, has_write_key: write, has_read_key: read }) {
  if (write && read) return "only run scripts";
  if (read) return "write and delete keys, and run scripts";
  if (write) return secret ? "read keys and run scripts" : "read and list keys, and run scripts";
  return secret ? "read, write and delete keys, and run scripts" : "do everything, even delete the bucket";
}

/** @param {Bucket} bucket @param {Policy} policy */
function disabledNotice(bucket, policy) {
  const body = h("p", {}, `It then serves all its callers, and anonymous ones may ${anonymousRights(policy)}.`);
  async function enable() {
    const run = () => changePolicy(bucket, policy, ["has_write_key", "has_read_key"], { disabled: false });
    if (await ask({ title: `Enable ${bucket.name}?`, body, verb: "Enable", danger: true, run })) rebuild();
  }
  const message = "This bucket is disabled, as a restored copy is at first. It serves only its owner.";
  return notice("warning", message, button("Enable", enable, { name: "Enable bucket" }));
}

/** @param {Bucket} bucket @param {Policy} policy */
function keysCard(bucket, policy) {
  /** @type {[KeyField, boolean, string, string][]} */
  const meanings = [
    ["secret_key", policy.has_secret_key, "Its holder may do everything.", "Only the admin key can set one."],
    ["write_key", policy.has_write_key, "Writing needs a key or a token.", "Anyone may write and delete keys."],
    ["read_key", policy.has_read_key, "Reading needs a key or a token.", "Anyone may read keys."],
    ["signing_key", policy.signing_keys > 0, "The owner may create tokens.", "There can be no tokens."],
  ];
  const rows = meanings.map(([key, isSet, ifSet, ifUnset]) => ({ key, isSet, meaning: isSet ? ifSet : ifUnset }));
  const list = table(
    {
      Key: ({ key }) => KEY_NAMES[key],
      State: ({ key, isSet }) => {
        const [ifSet, ifUnset] = ACCESS[key] ? ["Closed", "Open"] : ["Set", "Not set"];
        return isSet ? badge(ifSet, "good") : badge(ifUnset, "warning");
      },
      Meaning: ({ meaning }) => meaning,
      Actions: ({ key, isSet }) => keyActions(bucket, policy, key, isSet),
    },
    rows,
  );
  const callers = policy.disabled ? "Once it is enabled, anonymous callers" : "Anonymous callers";
  const summary = notice(policy.has_write_key ? "info" : "warning", `${callers} may ${anonymousRights(policy)}.`);
  return card("Policy", null, h("div", "pad", summary), list.element);
}

/** @param {Bucket} bucket @param {Policy} policy @param {KeyField} key @param {boolean} isSet */
function keyActions(bucket, policy, key, isSet) {
  // A policy does not tell whether a closed access has a key.
  const verb = isSet && !ACCESS[key] ? "Replace" : "Set";
  const name = `${verb} ${KEY_NAMES[key]}`;
  if (!policy.has_secret_key) return key === "secret_key" && button(verb, () => setFirstSecretKey(bucket), { name });
  // A disabled bucket can have no read key, and nothing can be opened in it.
  if (policy.disabled && key === "read_key") return null;
  const access = !(policy.disabled && isSet) && ACCESS[key];
  const toggle = isSet ? "Open" : "Close";
  return h(
    "div",
    "row",
    button(verb, () => setKey(bucket, policy, key, isSet, verb), { name }),
    access && button(toggle, () => setOpen(bucket, policy, key, isSet), { name: `${toggle} ${access.noun}` }),
  );
}

/**
 * @param {Bucket} bucket
 * @param {Policy} seen
 * @param {(keyof Policy)[]} premises The settings that the user's decision rests on.
 * @param {object} change
 */
async function changePolicy(bucket, seen, premises, change) {
  const pick = (/** @type {Policy} */ policy) => premises.map((name) => policy[name]);
  requireUnchanged("policy", pick(seen), pick(await bucket.policy()));
  await bucket.call({ method: "PATCH", path: `/${bucket.name}`, json: change });
}

function newKey() {
  const key = input({ value: randomKey(), required: true, class: "mono", pattern: "[!-~]+" });
  return { key, element: shownOnce(field("New key", key, "Copy it now. It cannot be shown again.")) };
}

/** @param {Bucket} bucket */
async function setFirstSecretKey(bucket) {
  const { key, element } = newKey();
  const admin = adminKeyPrompt();
  const body = [h("p", {}, "Anonymous callers can then only run scripts."), element, admin.element];
  async function run() {
    // The admin key would also replace a secret key that was set meanwhile.
    requireUnchanged("policy", false, (await bucket.policy()).has_secret_key);
    await admin.call({ method: "PATCH", path: `/${bucket.name}`, json: { secret_key: key.value } });
    keys.remember(bucket.name, key.value);
  }
  if (await ask({ title: "Set the secret key", body, verb: "Set", danger: true, run })) rebuild();
}

/** @param {Bucket} bucket @param {Policy} policy @param {KeyField} key @param {boolean} open */
async function setOpen(bucket, policy, key, open) {
  const { noun, flag, right } = /** @type {Access} */ (ACCESS[key]);
  const effect = open
    ? `Anyone can then ${right}. The ${KEY_NAMES[key].toLowerCase()}, if there is one, is removed.`
    : `Anonymous callers can no longer ${right}.`;
  // `open_writes` alone would open reads too.
  const keptClosed = open && policy.has_read_key && { open_reads: false };
  const change = { ...keptClosed, [flag]: open, ...(open && { [key]: null }) };
  const run = () => changePolicy(bucket, policy, ["has_write_key", "has_read_key"], change);
  const verb = open ? "Open" : "Close";
  if (await ask({ title: `${verb} ${noun}?`, body: h("p", {}, effect), verb, danger: true, run })) rebuild();
}

/** @param {Bucket} bucket @param {Policy} policy @param {KeyField} name @param {boolean} isSet @param {string} verb */
async function setKey(bucket, policy, name, isSet, verb) {
  const { key, element } = newKey();
  const keep = checkbox("Keep the tokens of the current key valid");
  const signs = name === "signing_key";
  const access = ACCESS[name];
  const replaced = signs
    ? "Existing tokens stop working, unless you keep them."
    : `The current key${access ? ", if there is one," : ""} stops working at once.`;
  const effect = isSet ? replaced : access && `Anonymous callers can no longer ${access.right}.`;
  const body = [effect && h("p", {}, effect), element, isSet && signs && keep.element];
  async function run() {
    const change = { [name]: key.value, keep_signing_key: keep.box.checked || undefined };
    await changePolicy(bucket, policy, [signs ? "signing_keys" : `has_${name}`], change);
    if (name === "secret_key") keys.remember(bucket.name, key.value);
  }
  if (!(await ask({ title: `${verb} the ${KEY_NAMES[name].toLowerCase()}`, body, verb, danger: isSet, run }))) return;
  toast("Key changed");
  rebuild();
}

/** @param {Bucket} bucket @param {Policy} policy */
function strictCard(bucket, policy) {
  const verb = policy.strict ? "Turn off" : "Turn on";
  const toggle = button(verb, () => toggleStrict(bucket, policy, verb), { name: `${verb} strict mode` });
  const state = policy.strict ? `On. ${STRICT_EFFECT}` : "Off. A script may handle a rejected read or write itself.";
  return card("Strict mode", policy.has_secret_key && toggle, h("p", "pad muted", state));
}

/** @param {Bucket} bucket @param {Policy} policy @param {string} verb */
async function toggleStrict(bucket, policy, verb) {
  const strict = !policy.strict;
  const effect = strict
    ? "Scripts that test the error of a read or write, or that ignore an unmet if_absent, fail at the rejection."
    : "Scripts that ignore an unmet if_absent, or look at an error, continue after it and commit the rest.";
  const run = () => changePolicy(bucket, policy, [], { strict });
  if (await ask({ title: `${verb} strict mode?`, body: h("p", {}, effect), verb, danger: true, run })) rebuild();
}

/** @param {Bucket} bucket @param {Policy} policy */
function limitsCard(bucket, policy) {
  const ttl = policy.default_ttl;
  const edit = policy.has_secret_key && button("Edit", () => editLimits(bucket, policy), { name: "Edit limits" });
  return card(
    "Limits",
    edit,
    h(
      "div",
      "pad",
      facts({
        Expiry: ttl ? `By default, keys expire after ${duration(ttl)}` : "By default, keys never expire",
        Keys: `${number(policy.keys)}, ${policy.max_keys ? `of at most ${number(policy.max_keys)}` : "no quota"}`,
        Size: `${size(policy.bytes)}, ${policy.max_bytes ? `of at most ${size(policy.max_bytes)}` : "no quota"}`,
        Contact: policy.email && showText(policy.email),
      }),
    ),
  );
}

/** @param {Bucket} bucket @param {Policy} policy */
async function editLimits(bucket, policy) {
  const names = /** @type {const} */ (["default_ttl", "max_keys", "max_bytes"]);
  const labels = ["Default expiry in seconds", "Maximum keys", "Maximum bytes"];
  const inputs = names.map((name) => input({ name, value: policy[name], required: true, pattern: "\\d+" }));
  const body = inputs.map((control, index) => field(labels[index], control, "0 for none"));
  function run() {
    // Only what was edited, so that someone else's change to another limit stays.
    const typed = Object.fromEntries(inputs.map(({ name, value }) => [name, value]));
    const edited = names.filter((name) => typed[name] !== String(policy[name]));
    return changePolicy(bucket, policy, edited, Object.fromEntries(edited.map((name) => [name, typed[name]])));
  }
  if (await ask({ title: "Edit limits", body, verb: "Save", run })) rebuild();
}

/** @param {Bucket} bucket */
async function deleteBucket(bucket) {
  const name = input({ required: true, pattern: bucket.name.replaceAll("-", "\\-"), title: bucket.name });
  const body = [
    h("p", {}, "All its keys, scripts and tokens are deleted for good."),
    field("Type its name to confirm", name),
  ];
  const run = () => bucket.call({ method: "DELETE", path: `/${bucket.name}/`, query: { confirm: bucket.name } });
  if (!(await ask({ title: `Delete ${bucket.name}?`, body, verb: "Delete bucket", danger: true, run }))) return;
  keys.forget(bucket.name);
  toast("Bucket deleted");
  show("#/");
}
