// The section Data for a credential that may read keys, but neither list nor watch them.

import { fromText, toText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { successive } from "../lib/tasks.js";
import { bucketLink, mayDiscard, navigate, show } from "../router.js";
import { button, form, input, submit } from "../ui/controls.js";
import { empty, poll } from "../ui/feedback.js";
import { KeyPanel } from "./key-panel.js";

/** @import { Bucket } from "../api.js" */
/** @import { Bytes } from "../lib/bytes.js" */

const REFRESH_MS = 2000;

/** @param {Bucket} bucket @param {AbortSignal} signal */
export function lookupSection(bucket, signal) {
  const prefix = toText(bucket.rights.prefix) ?? "";
  const name = input({ class: "grow mono", "aria-label": "Key to open", placeholder: "Key", value: prefix });
  const [detail, nextSignal] = [h("div", "column"), successive(signal)];
  /** @type {KeyPanel | undefined} */
  let panel;

  /** Opens a key, a new one for null, or none. @param {Bytes | null | undefined} key */
  function open(key) {
    const own = nextSignal();
    panel = key === undefined ? undefined : new KeyPanel(bucket, key, own);
    fill(detail, panel?.element ?? empty("file", "No key is open", "Enter a name. Listing keys needs another key."));
  }
  async function create() {
    if (!(await mayDiscard())) return;
    show(bucketLink(bucket.name));
    open(null);
    panel?.focusName(prefix);
  }
  const toolbar = form(
    "toolbar",
    () => navigate(bucketLink(bucket.name, "data", fromText(name.value))),
    name,
    submit("Open", ""),
    bucket.may("write") && button("New key", create, { symbol: "plus" }),
  );
  const state = poll(REFRESH_MS, signal, async () => panel?.refresh());
  return {
    element: h("div", "column", toolbar, state, detail),
    select: (/** @type {Bytes} */ key) => key === panel?.key || open(key || undefined),
  };
}
