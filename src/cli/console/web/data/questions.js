// Confirms a save that could lose data.

import { h } from "../lib/dom.js";
import { duration, parseDuration } from "../lib/format.js";
import { ask } from "../ui/dialog.js";

/** @import { Bucket } from "../api.js" */

export const confirmInvalidJson = () =>
  ask({
    title: "Save invalid JSON?",
    body: h("p", {}, "Programs that parse this value will fail."),
    verb: "Save anyway",
  });

/** @param {HTMLElement | false | null} changes */
export const confirmOverwrite = (changes) =>
  ask({
    title: "Overwrite their change?",
    body: [h("p", {}, "Your value replaces theirs."), changes],
    verb: "Overwrite",
    danger: true,
  });

/** @param {Bucket} bucket @param {string} lifetime As typed; empty for the default. @param {AbortSignal} signal */
export async function confirmRecreation(bucket, lifetime, signal) {
  // Only the owner may read the policy.
  const ttl = lifetime ? parseDuration(lifetime) : (await bucket.policy(signal).catch(() => null))?.default_ttl;
  const expiry =
    ttl === undefined ? "gets the bucket's default expiry" : ttl ? `expires in ${duration(ttl)}` : "never expires";
  const body = [
    h("p", {}, `This key has expired or was deleted. If you create it again, it ${expiry}.`),
    h("p", {}, "For another lifetime, cancel and enter it under Expires."),
  ];
  return ask({ title: "Create this key again?", body, verb: "Create again" });
}
