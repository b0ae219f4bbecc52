// Starts the console, and maps routes to pages.

import { openSession, session, verifyToken } from "./api.js";
import { bucketPage } from "./buckets/page.js";
import { homePage } from "./buckets/home.js";
import { clusterPage } from "./cluster/page.js";
import { monitorCluster } from "./cluster/status.js";
import { OUTAGE_ERRORS, details, explain } from "./errors.js";
import { fill, h, takeFocus } from "./lib/dom.js";
import { sleep, successive } from "./lib/tasks.js";
import { bucketLink, restoreAddress, startRouter } from "./router.js";
import { sidebar } from "./sidebar.js";
import { requestToken, shareToken, takeToken } from "./token.js";
import { button, ignoreRepeatedPresses } from "./ui/controls.js";
import { clearErrors, empty, errorNotice, loading, toasts } from "./ui/feedback.js";
import { showMessage } from "./ui/text.js";
import { usagePage } from "./usage/page.js";

/** @import { Route } from "./router.js" */
/** @typedef {{element: HTMLElement, update?: (route: Route) => void}} Page */

/** How long "Not connected" waits for another tab's token. A later one still connects. */
const HANDOVER_MS = 300;
const TITLES = new Map([
  ["cluster", "Cluster"],
  ["load", "Load"],
]);

const forever = new AbortController().signal;

/** @param {Route} route @param {AbortSignal} signal @returns {Page} */
function createPage(route, signal) {
  if (route.page === "cluster") return clusterPage(signal);
  if (route.page === "load") return usagePage(route.bucket, signal);
  return route.bucket ? bucketPage(route, signal) : homePage(signal);
}

function showShell() {
  const side = sidebar();
  const banner = h("div", "slot banner");
  const content = h("div", "column");
  const skip = h("button", { type: "button", class: "skip", onclick: () => takeFocus(content) }, "Skip to content");
  fill(document.body, h("div", "shell", side.element, h("main", "column", banner, content, toasts)));
  side.element.prepend(skip);
  let [problem, state] = ["", ""];
  monitorCluster(forever, ({ error, health }) => {
    // Only at a change, because a request may keep failing while the cluster is well.
    if (!error && health.text !== state) clearErrors(OUTAGE_ERRORS);
    state = health.text;
    const next = error ? explain(error) : "";
    if (next !== problem || !banner.hasChildNodes()) fill(banner, next && errorNotice(error));
    problem = next;
  });
  const nextSignal = successive(forever);
  /** @type {(Page & {id: string}) | undefined} */
  let page;
  startRouter((route, rebuild) => {
    const id = `${route.page}/${route.bucket}`;
    document.title = `${route.bucket || (TITLES.get(route.page) ?? "Buckets")} · KVdb`;
    side.update(route, rebuild);
    if (page?.id === id && !rebuild) return page.update?.(route);
    page = { id, ...createPage(route, nextSignal()) };
    fill(content, page.element);
  });
}

let started = false;
const nextAttempt = successive(forever);

async function start() {
  const attempt = nextAttempt();
  fill(document.body, h("main", {}, loading()));
  try {
    await openSession();
  } catch (error) {
    return showNotConnected(error, attempt);
  }
  if (attempt.aborted) return;
  const { bucket } = session;
  if (location.hash.length <= 2) history.replaceState(null, "", bucket && !location.hash ? bucketLink(bucket) : "#/");
  started = true;
  shareToken();
  showShell();
}

/** @param {unknown} error @param {AbortSignal} attempt */
async function showNotConnected(error, attempt) {
  if (details(error).code === "console_token") {
    requestToken(verifyToken, start, attempt);
    await sleep(HANDOVER_MS, attempt);
  }
  if (attempt.aborted) return;
  const state = empty("lock", "Not connected", showMessage(explain(error)), button("Try again", start));
  fill(document.body, h("main", "shell", h("h1", "unseen", "KVdb console"), state));
}

/** The address of a restarted console can be pasted into an open tab, which keeps its edits. */
function reconnect() {
  restoreAddress();
  // The banner reports a failure.
  openSession().then(
    () => clearErrors(["console_token", "connection"]),
    () => {},
  );
}

addEventListener("hashchange", () => takeToken() && (started ? reconnect() : start()));
ignoreRepeatedPresses();
takeToken();
start();
