// Confirms a save that could lose data.

import { h } from "../lib/dom.js";
import { dateTime, duration, parseDuration } from "../lib/format.js";
import { ask } from "../ui/dialog.js";
import { code } from "../ui/text.js";

/** @import { Bucket } from "../api.js" */
/** @import { Stored } from "./store.js" */

export const confirmInvalidJson = () =>
  ask({
    title: "Save invalid JSON?",
    body: h("p", {}, "Programs that parse this value will fail."),
    verb: "Save anyway",
  });

/**
 * @param {Stored} theirs
 * @param {{type: string, lifetime: string}} mine An empty lifetime keeps their expiry.
 * @param {HTMLElement | false | null} changes Those of the value.
 */
export function confirmOverwrite(theirs, { type, lifetime }, changes) {
  const showType = (/** @type {string} */ name) => (name ? code(name) : "none");
  const expiry = theirs.expiresAt ? dateTime(theirs.expiresAt) : "never";
  const body = [
    h("p", {}, "Your value replaces theirs."),
    type !== theirs.type && h("p", {}, "The content type changes from ", showType(theirs.type), " to ", showType(type)),
    lifetime && h("p", {}, `Your lifetime replaces their expiry, which is ${expiry}.`),
    changes,
  ];
  return ask({ title: "Overwrite their change?", body, verb: "Overwrite", danger: true });
}

/** @param {Bucket} bucket @param {string} lifetime As typed; empty for the default. @param {AbortSignal} signal */
export async function confirmRecreation(bucket, lifetime, signal) {
  // Not every credential may read the policy.
  const ttl = lifetime ? parseDuration(lifetime) : (await bucket.policy(signal).catch(() => null))?.default_ttl;
  const expiry =
    ttl === undefined ? "gets the bucket's default expiry" : ttl ? `expires in ${duration(ttl)}` : "never expires";
  const body = [
    h("p", {}, `This key has expired or was deleted. If you create it again, it ${expiry}.`),
    h("p", {}, "For another lifetime, cancel and enter it under Expires."),
  ];
  return ask({ title: "Create this key again?", body, verb: "Create again" });
}
