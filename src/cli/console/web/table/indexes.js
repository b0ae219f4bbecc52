// The list of a bucket's indexes, with the progress of their builds.

import { needsKey } from "../errors.js";
import { h, liveView } from "../lib/dom.js";
import { count, number } from "../lib/format.js";
import { tableLink } from "../router.js";
import { poll } from "../ui/feedback.js";
import { badge, card, remark, table } from "../ui/layout.js";
import { code, showMessage } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { IndexInfo } from "../types.js" */

const REFRESH_MS = 1500;
const TONES = /** @type {const} */ ({ building: "accent", staged: "warning", ready: "good", failed: "danger" });
const NONE = "No indexes yet. Declare one in `app.toml`, or run `kvdb index create`.";
const NOT_OWNER = "This key may not list indexes. To use one, enter its name above.";

/**
 * @param {Bucket} bucket
 * @param {AbortSignal} signal
 * @param {(ready: IndexInfo[] | null) => void} onRead Gets the ready indexes, or null if the key may not list them.
 */
export function indexCard(bucket, signal, onRead) {
  const list = table({
    Name: (/** @type {IndexInfo} */ { name, state }) =>
      state === "ready" ? h("a", { href: tableLink(bucket.name, { index: name }) }, code(name)) : code(name),
    Prefix: ({ definition }) => (definition.prefix ? code(definition.prefix) : "All keys"),
    Fields: ({ definition: { fields, unique, counted } }) => [
      code(fields.join(", ")),
      h("div", "hint", [unique && "unique", counted && "counted"].filter(Boolean).join(", ")),
    ],
    State: ({ state, scanned, error }) => [
      badge(state, TONES[state]),
      state === "building" && h("div", "hint", `${count(scanned ?? 0, "record")} scanned`),
      state === "staged" && h("div", "hint", "Waits for a push"),
      error && h("div", "hint problem", showMessage(error)),
    ],
    Entries: ({ entries }) => typeof entries === "number" && number(entries),
    Skipped: ({ skipped }) => number(skipped),
  });
  const absence = h("div");
  const showAbsence = liveView(absence, (/** @type {string} */ reason) => reason && remark(showMessage(reason)));

  /** @param {AbortSignal} round */
  async function refresh(round) {
    let reason = NONE;
    const response = await bucket.get(bucket.route("indexes/"), round).catch((error) => {
      if (!needsKey(error)) throw error;
      reason = NOT_OWNER;
      return [];
    });
    const indexes = /** @type {IndexInfo[]} */ (response);
    list.update(indexes);
    showAbsence(indexes.length > 0 ? "" : reason);
    onRead(reason === NOT_OWNER ? null : indexes.filter(({ state }) => state === "ready"));
  }
  return card("Indexes", null, list.element, absence, poll(REFRESH_MS, signal, refresh));
}
