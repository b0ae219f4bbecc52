// Loading, empty and error states, and notifications.

import { details, explain, isUnknownOutcome, needsKey } from "../errors.js";
import { fill, h } from "../lib/dom.js";
import { repeat } from "../lib/tasks.js";
import { icon } from "./icons.js";
import { showMessage } from "./text.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { IconName } from "./icons.js" */

const TOAST_MS = 4000;
const TOASTS_MAX = 3;

export const toasts = h("div", { class: "toasts", role: "status" });

/** Reports a success. @param {...Child} message */
export function toast(...message) {
  const element = h("div", "toast", ...message);
  if (toasts.childElementCount === TOASTS_MAX) toasts.firstElementChild?.remove();
  toasts.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/**
 * @param {"info" | "warning" | "danger"} tone
 * @param {Child} message
 * @param {...Child} actions
 */
export function notice(tone, message, ...actions) {
  const attributes = { class: `notice ${tone}`, role: tone === "info" ? undefined : "alert" };
  const buttons = actions.some(Boolean) && h("div", "row", ...actions);
  return h("div", attributes, icon(tone === "info" ? "info" : "alert"), h("div", "grow", message), buttons);
}

/** @param {unknown} error @param {...Child} actions */
export function errorNotice(error, ...actions) {
  const element = notice("danger", showMessage(explain(error)), ...actions);
  // An unknown outcome remains unknown when its cause is gone.
  if (!isUnknownOutcome(error)) element.dataset.code = details(error).code ?? "";
  return element;
}

/** Removes the errors whose cause is gone, and repeats the loads that they stopped. @param {string[]} codes */
export function clearErrors(codes) {
  for (const element of document.querySelectorAll(codes.map((code) => `[data-code="${code}"]`).join())) {
    element.querySelector(".retry")?.dispatchEvent(new Event("click"));
    element.remove();
  }
}

/**
 * @param {IconName} symbol
 * @param {string} title
 * @param {Child} advice
 * @param {...Child} actions
 */
export const empty = (symbol, title, advice, ...actions) =>
  h("div", "empty", icon(symbol), h("h2", {}, title), h("p", {}, advice), ...actions);

export const loading = () => h("div", { class: "loading", role: "status" }, "Loading…");

/**
 * Fills a container with what `render` returns, or with its error and a way to retry.
 * @param {HTMLElement} container
 * @param {AbortSignal} signal
 * @param {() => Promise<Child>} render
 */
export function load(container, signal, render) {
  const onclick = () => load(container, signal, render);
  const retry = h("button", { type: "button", class: "retry", onclick }, "Try again");
  fill(container, loading());
  render()
    .catch((error) => h("div", "pad", errorNotice(error, !needsKey(error) && retry)))
    .then((content) => signal.aborted || fill(container, content));
  return container;
}

/**
 * Calls `refresh` periodically. The returned element shows the first load, and any failure until the next success.
 * @param {number} intervalMs
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal, succeed: () => void) => Promise<void>} refresh May report its success before it ends.
 */
export function poll(intervalMs, signal, refresh) {
  const state = h("div", "slot", loading());
  /** @type {string | null} */
  let problem = null;
  /** @param {unknown} error */
  function onError(error) {
    if (explain(error) !== problem || !state.hasChildNodes()) fill(state, errorNotice(error));
    problem = explain(error);
  }
  function succeed() {
    problem = null;
    fill(state);
  }
  repeat(intervalMs, signal, (round) => refresh(round, succeed).then(succeed), onError);
  return state;
}
