// The dialog that creates a bucket.

import { BUCKET_NAME, keys } from "../api.js";
import { isUnknownOutcome } from "../errors.js";
import { randomKey } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { bucketLink, show } from "../router.js";
import { checkbox, copyable, field, input } from "../ui/controls.js";
import { ask, inform, shownOnce } from "../ui/dialog.js";
import { notice } from "../ui/feedback.js";
import { adminKeyPrompt } from "./admin-key.js";
import { KEY_NAMES, STRICT_EFFECT } from "./policy.js";

/** @import { KeyField } from "./policy.js" */

/** @type {{label: string, hint: string, fields: KeyField[], flags?: object}[]} */
const PRESETS = [
  {
    label: "Private",
    hint: "Reading and writing need a key or a token.",
    fields: ["secret_key", "write_key", "read_key", "signing_key"],
  },
  {
    label: "Readable",
    hint: "Anyone can read a key by its name. Writing needs a key or a token.",
    fields: ["secret_key", "write_key", "signing_key"],
    flags: { open_reads: true },
  },
  {
    label: "Open",
    hint: "Anyone can do everything, even delete the bucket. Only the admin key can close it later.",
    fields: [],
    flags: { open_writes: true },
  },
];

export async function createBucket() {
  const name = input({ required: true, pattern: BUCKET_NAME });
  const radios = PRESETS.map((_, index) => h("input", { type: "radio", name: "access", checked: index === 0 }));
  const choices = PRESETS.map(({ label, hint }, index) =>
    h("label", "choice", radios[index], h("span", {}, label, h("span", "hint", hint))),
  );
  // Generated once, so that they also fit a bucket whose creation had an unknown outcome.
  const generated = Object.fromEntries(PRESETS[0].fields.map((key) => [key, randomKey()]));
  const chosen = () => PRESETS[radios.findIndex((radio) => radio.checked)];
  const keyList = () => shownOnce(chosen().fields.map((key) => copyable(KEY_NAMES[key], generated[key])));
  const strict = checkbox("Strict");
  const admin = adminKeyPrompt();
  const rescue = h("div", "slot stack");

  async function run() {
    const policy = Object.fromEntries(chosen().fields.map((key) => [key, generated[key]]));
    const json = { id: name.value, ...policy, ...chosen().flags, strict: strict.box.checked || undefined };
    try {
      await admin.call({ method: "POST", path: "/", json });
    } catch (error) {
      if (isUnknownOutcome(error)) fill(rescue, keyList());
      throw error;
    }
    keys.remember(name.value, policy.secret_key);
  }
  const body = [
    field("Name", name, "1 to 64 letters, digits, _ and -"),
    h("fieldset", "stack tight", h("legend", {}, "Access"), choices),
    h("div", "field", strict.element, h("div", "hint", STRICT_EFFECT)),
    admin.element,
    rescue,
  ];
  if (!(await ask({ title: "New bucket", body, verb: "Create bucket", run }))) return;
  if (chosen().fields.length > 0) {
    const warning = notice("warning", "Copy these keys now. They cannot be shown again.");
    await inform(`Keys of ${name.value}`, warning, keyList());
  }
  show(bucketLink(name.value));
}
