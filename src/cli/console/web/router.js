// Routes are in the fragment: `#/`, `#/cluster`, `#/load`, `#/load/NAME`, `#/buckets/NAME/SECTION/ITEM` and
// `#/buckets/NAME/SECTION?QUERY`. Also guards unsaved edits.

import { percentDecode, percentEncode } from "./lib/bytes.js";
import { h } from "./lib/dom.js";
import { ask } from "./ui/dialog.js";

/** @import { Bytes } from "./lib/bytes.js" */
/** @typedef {Record<string, Bytes | undefined>} Params */
/** @typedef {{page: string, bucket: string, section: string, item: Bytes, query: Params}} Route */

/** @type {Set<() => boolean>} */
const guards = new Set();
export const hasUnsavedEdits = () => [...guards].some((isDirty) => isDirty());

/** @type {(route: Route, rebuild: boolean) => void} */
let render = () => {};
let shownHash = "";

/** @param {string} bucket @param {string} [section] @param {Bytes} [item] */
export const bucketLink = (bucket, section = "data", item = "") =>
  `#/buckets/${bucket}/${section}${item && `/${percentEncode(item)}`}`;

/** Empty parameters are left out. @param {string} bucket @param {string} section @param {Params} query */
export function queryLink(bucket, section, query) {
  const pairs = Object.entries(query).flatMap(([name, value]) => (value ? `${name}=${percentEncode(value)}` : []));
  return bucketLink(bucket, section) + (pairs.length > 0 ? `?${pairs.join("&")}` : "");
}

/** @param {string} bucket @param {Params} query */
export const tableLink = (bucket, query) => queryLink(bucket, "table", query);

/** @param {string} hash @returns {Route} */
function parse(hash) {
  // A question mark in an item belongs to its name.
  const [, path = hash, search = ""] = /^(#(?:\/[^/?]*){3})\?(.*)/.exec(hash) ?? [];
  const [, page = "", bucket = "", section = "", ...item] = path.split("/");
  const pairs = [...search.matchAll(/(\w+)=([^&]*)/g)].map(([, name, value]) => [name, percentDecode(value)]);
  const query = Object.fromEntries(pairs);
  return { page, bucket, section: section || "data", item: percentDecode(item.join("/")), query };
}

/** Protects edits until the signal aborts. @param {AbortSignal} signal @param {() => boolean} isDirty */
export function guard(signal, isDirty) {
  if (signal.aborted) return;
  guards.add(isDirty);
  signal.addEventListener("abort", () => guards.delete(isDirty));
}

/** Resolves to true if there are no unsaved edits, or if they may be discarded. */
export const mayDiscard = async () =>
  !hasUnsavedEdits() ||
  ask({
    title: "Discard unsaved changes?",
    body: h("p", {}, "Your edits have not been saved, and cannot be recovered."),
    verb: "Discard",
    danger: true,
  });

/** Shows a route without asking. @param {string} [hash] @param {{rebuild?: boolean, replace?: boolean}} [options] */
export function show(hash = shownHash, { rebuild = false, replace = false } = {}) {
  if (hash !== location.hash) history[replace ? "replaceState" : "pushState"](null, "", hash);
  shownHash = hash;
  render(parse(hash), rebuild);
}

/** @param {string} hash */
export async function navigate(hash) {
  if (await mayDiscard()) show(hash);
}

/** Builds the current page anew. */
export const rebuild = () => show(shownHash, { rebuild: true });

/** Restores the address after a fragment that is no route. */
export const restoreAddress = () => history.replaceState(null, "", shownHash || "#/");

/** @param {typeof render} onRoute */
export function startRouter(onRoute) {
  render = onRoute;
  addEventListener("beforeunload", (event) => hasUnsavedEdits() && event.preventDefault());
  // Asking before a link is followed leaves the history as it is.
  addEventListener("click", (event) => {
    const link = event.target instanceof Element && event.target.closest("a[href^='#']");
    if (!(link instanceof HTMLAnchorElement) || event.ctrlKey || event.metaKey || !hasUnsavedEdits()) return;
    event.preventDefault();
    if (link.hash !== shownHash) navigate(link.hash);
  });
  addEventListener("hashchange", () => {
    const wanted = location.hash;
    if (wanted === shownHash) return;
    // A dialog may hold keys that cannot be shown again.
    const isModal = document.querySelector("dialog[open]") !== null;
    if (isModal || hasUnsavedEdits()) restoreAddress();
    if (!isModal) navigate(wanted);
  });
  show(location.hash);
}
