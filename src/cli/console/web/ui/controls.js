// Buttons, fields and forms.

import { fill, h, uniqueId } from "../lib/dom.js";
import { errorNotice, toast } from "./feedback.js";
import { icon } from "./icons.js";

/** @import { Attributes, Child } from "../lib/dom.js" */
/** @import { IconName } from "./icons.js" */

export const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };

/**
 * @param {string} label
 * @param {() => unknown} onClick
 * @param {{kind?: "primary" | "danger" | "quiet", symbol?: IconName, name?: string}} [options] `name` replaces the
 *   label for screen readers.
 */
export function button(label, onClick, { kind, symbol, name } = {}) {
  const attributes = { type: "button", class: kind, "aria-label": name, title: label ? undefined : name };
  return h("button", { ...attributes, onclick: () => onClick() }, symbol && icon(symbol), label);
}

/** @param {string} label @param {IconName} symbol @param {() => unknown} onClick */
export const iconButton = (label, symbol, onClick) => button("", onClick, { kind: "quiet", symbol, name: label });

/** @param {Attributes} [attributes] */
export const input = (attributes) => h("input", { type: "text", ...VERBATIM, ...attributes });

/**
 * @param {Record<string, string>} labels By value.
 * @param {string} [selected]
 * @param {Attributes} [attributes]
 */
export function select(labels, selected, attributes = {}) {
  const options = Object.entries(labels).map(([value, text]) =>
    h("option", { value, selected: value === selected }, text),
  );
  return h("select", attributes, options);
}

/** @param {string} label @param {HTMLElement} control @param {Child} [hint] */
export function field(label, control, hint) {
  control.id = uniqueId();
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  const help = hint && h("div", { class: "hint", id: `${control.id}-hint` }, hint);
  return h("div", "field", h("label", { for: control.id }, label), control, help);
}

/** @param {string} label @param {boolean} [checked] */
export function checkbox(label, checked = false) {
  const box = h("input", { type: "checkbox", checked });
  return { box, element: h("label", "check", box, label) };
}

/**
 * Wraps a task so that it runs once at a time, with `scope` marked as busy and a failure shown in `errors`.
 * @param {HTMLElement} scope
 * @param {HTMLElement} errors
 * @param {() => Promise<unknown>} task
 */
export function action(scope, errors, task) {
  return async () => {
    if (scope.ariaBusy) return;
    scope.ariaBusy = "true";
    fill(errors);
    try {
      await task();
    } catch (error) {
      fill(errors, errorNotice(error));
    } finally {
      scope.ariaBusy = null;
    }
  };
}

/** @param {string} className @param {() => unknown} onSubmit @param {...Child} children */
export function form(className, onSubmit, ...children) {
  const element = h("form", className, ...children);
  element.addEventListener("submit", (event) => {
    event.preventDefault();
    onSubmit();
  });
  return element;
}

/** @param {string} label @param {string} [kind] */
export const submit = (label, kind = "primary") => h("button", { type: "submit", class: kind }, label);

/**
 * Runs a handler on Ctrl or Command with a key.
 * @param {HTMLElement} scope
 * @param {Record<string, () => unknown>} handlers
 */
export function shortcuts(scope, handlers) {
  scope.addEventListener("keydown", (event) => {
    if (!(event.ctrlKey || event.metaKey) || !Object.hasOwn(handlers, event.key)) return;
    event.preventDefault();
    handlers[event.key]();
  });
}

/** A line of text with a button that copies it. @param {string} label @param {string} text */
export function copyable(label, text) {
  const value = h("code", {}, text);
  // Without the clipboard, the selection leaves only Ctrl-C to press.
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast("Copied"),
      () => getSelection()?.selectAllChildren(value),
    );
  const line = h("div", "copyable", value, iconButton(`Copy: ${label}`, "copy", copy));
  return h("div", "field", h("span", "label", label), line);
}

/**
 * Tabs that show one thing at a time in `panel`.
 * @param {string} label
 * @param {string[]} names
 * @param {HTMLElement} panel
 * @param {(name: string) => void} onSelect
 */
export function tabs(label, names, panel, onSelect) {
  const buttons = names.map((name) =>
    h("button", { type: "button", role: "tab", id: uniqueId(), onclick: () => show(name) }, name),
  );
  const element = h("div", { class: "tabs", role: "tablist", "aria-label": label }, buttons);
  /** @param {string} name */
  function show(name) {
    for (const [index, tab] of buttons.entries()) {
      tab.ariaSelected = String(names[index] === name);
      tab.tabIndex = names[index] === name ? 0 : -1;
    }
    panel.role = "tabpanel";
    panel.setAttribute("aria-labelledby", buttons[names.indexOf(name)].id);
    onSelect(name);
  }
  element.addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    const next = step && buttons.at((buttons.findIndex((tab) => tab === event.target) + step) % buttons.length);
    if (!next) return;
    next.focus();
    next.click();
  });
  return { element, show };
}

/**
 * Makes a double click or a held Enter act once. By the second time, another button may be under the pointer or have
 * the focus. Pages may be turned as fast as the user likes.
 */
export function ignoreRepeatedPresses() {
  /** @param {Event} event */
  function ignore(event) {
    if (!(event.target instanceof Element) || !event.target.closest("button:not(.pager *)")) return;
    event.preventDefault();
    event.stopPropagation();
  }
  addEventListener("click", (event) => event.detail > 1 && ignore(event), { capture: true });
  addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && ignore(event), { capture: true });
}
