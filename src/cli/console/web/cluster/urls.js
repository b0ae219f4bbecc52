// Chooses the URLs for links and commands, so that they do not lead to a member that is down.

import { session } from "../api.js";
import { h, liveView } from "../lib/dom.js";
import { isQuarantined, monitorCluster } from "./status.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { ClusterStatus } from "../types.js" */

/** @param {string} url */
export const isTls = (url) => url.startsWith("https:");

/** @param {string} url */
const portOf = (url) => URL.canParse(url) && (new URL(url).port || (isTls(url) ? "443" : "80"));

/**
 * Prefers the console's own URLs, which are known to work from this machine. They may use another name for a member,
 * such as `localhost`, so the port decides; one with a port of its own is a proxy or a tunnel, and stays.
 * @param {ClusterStatus} status
 */
export function liveUrls(status) {
  const { members, node_id: responder } = status;
  const live = members
    .filter(({ id, alive }) => (alive || id === responder) && !isQuarantined(status, id))
    .map(({ url }) => url);
  const downPorts = members.filter(({ url }) => !live.includes(url)).map(({ url }) => portOf(url));
  const own = session.urls.filter((url) => live.includes(url) || !downPorts.includes(portOf(url)));
  const advertised = live.filter((url) => portOf(url) && (isTls(url) || !session.urls.some(isTls)));
  return [own, advertised].find((urls) => urls.length > 0) ?? session.urls;
}

/**
 * An element that is rendered again whenever the live URLs change.
 * @param {AbortSignal} signal
 * @param {(urls: string[]) => Child} render
 */
export function withLiveUrls(signal, render) {
  const element = h("div");
  const show = liveView(element, render);
  show(session.urls);
  if (!signal.aborted) monitorCluster(signal, ({ status }) => status && show(liveUrls(status)));
  return element;
}
