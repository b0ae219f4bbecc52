// Modal dialogs.

import { h, uniqueId } from "../lib/dom.js";
import { action, button, form, submit } from "./controls.js";

/** @import { Child } from "../lib/dom.js" */

/** @param {string} title @param {...Child} content */
function open(title, ...content) {
  const id = uniqueId();
  const dialog = h("dialog", { "aria-labelledby": id }, h("h2", { id }, title), ...content);
  const life = new AbortController();
  const { signal } = life;
  // Closing would not stop a request, only hide its outcome.
  const mustStay = () => dialog.querySelector("[aria-busy], [data-once]") !== null;
  addEventListener("keydown", (event) => event.key === "Escape" && mustStay() && event.preventDefault(), { signal });
  addEventListener("beforeunload", (event) => mustStay() && event.preventDefault(), { signal });
  dialog.addEventListener("close", () => {
    life.abort();
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** @param {HTMLDialogElement} dialog */
const closed = (dialog) => new Promise((resolve) => dialog.addEventListener("close", resolve));

/** Marks a secret that cannot be shown again. Only a button closes its dialog. @param {...Child} content */
export const shownOnce = (...content) => h("div", { class: "stack", "data-once": true }, ...content);

/** Shows something until it is closed or a link is followed. @param {string} title @param {...Child} content */
export function inform(title, ...content) {
  const footer = h(
    "div",
    "row end",
    button("Close", () => dialog.close()),
  );
  const dialog = open(title, h("div", "stack", ...content, footer));
  // The router stays on its page while a dialog is open.
  dialog.addEventListener("click", ({ target, ctrlKey, metaKey }) => {
    if (target instanceof Element && target.closest("a[href^='#']") && !ctrlKey && !metaKey) dialog.close();
  });
  return closed(dialog);
}

/**
 * Asks for confirmation or input, and then runs `run`, whose failure keeps the dialog open. Resolves to true if it
 * was confirmed and succeeded.
 * @param {{title: string, body: Child, verb: string, decline?: string, danger?: boolean,
 *   run?: () => Promise<unknown>}} question
 */
export async function ask({ title, body, verb, decline = "Cancel", danger, run }) {
  const errors = h("div", "slot");
  const buttons = h("div", "row end");
  let succeeded = false;
  const confirm = action(buttons, errors, async () => {
    await run?.();
    succeeded = true;
    dialog.close();
  });
  const cancel = button(decline, () => buttons.ariaBusy || dialog.close());
  buttons.append(cancel, submit(verb, danger ? "primary danger" : "primary"));
  const dialog = open(title, form("stack", confirm, body, errors, buttons));
  await closed(dialog);
  return succeeded;
}
