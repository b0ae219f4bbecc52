// Builds elements. A string always becomes a text node, never markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Array<Leaf | Leaf[]>} Child */
/** @typedef {Record<string, string | number | boolean | undefined | EventListener>} Attributes */

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Attributes | string} [attributes] A string is the class. A function listens to the event `on…`.
 * @param {...Child} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes | string} attributes
 * @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | string} attributes
 * @param {Child[]} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (value !== undefined && name.startsWith("aria-")) element.setAttribute(name, String(value));
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...nodes(children));
  return element;
}

/** @param {Child[]} children */
function nodes(children) {
  const present = children.flat(2).filter((child) => child || child === 0);
  return present.map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * Replaces the children. If one of them had the focus, the parent takes it, so that Tab continues from there.
 * @param {HTMLElement} parent
 * @param {...Child} children
 */
export function fill(parent, ...children) {
  const focused = parent.contains(document.activeElement);
  parent.replaceChildren(...nodes(children));
  if (focused && !parent.contains(document.activeElement)) takeFocus(parent);
}

/** @param {HTMLElement} element */
export function takeFocus(element) {
  if (!element.hasAttribute("tabindex")) element.tabIndex = -1;
  element.focus({ preventScroll: true });
}

/**
 * Returns a function that renders a list into `parent`. Unchanged items keep their elements, so a refresh disturbs
 * neither the focus, a selection nor a click in progress.
 * @template T
 * @param {HTMLElement} parent
 * @param {(item: T) => HTMLElement} render
 * @param {(item: T) => string} [identify]
 */
export function liveList(parent, render, identify = (item) => JSON.stringify(item)) {
  /** @type {Map<string, HTMLElement>} */
  let shown = new Map();
  return (/** @type {T[]} */ items) => {
    const focused = parent.contains(document.activeElement);
    const next = new Map(items.map((item) => [identify(item), shown.get(identify(item)) ?? render(item)]));
    for (const [id, element] of shown) if (!next.has(id)) element.remove();
    let position = parent.firstElementChild;
    for (const element of next.values()) {
      if (element === position) position = element.nextElementSibling;
      else parent.insertBefore(element, position);
    }
    shown = next;
    if (focused && !parent.contains(document.activeElement)) takeFocus(parent);
    return [...next.values()];
  };
}

/**
 * Like `liveList`, for a single value.
 * @template T
 * @param {HTMLElement} parent
 * @param {(value: T) => Child} render
 */
export function liveView(parent, render) {
  let shown = "";
  return (/** @type {T} */ value) => {
    const json = JSON.stringify([value]);
    if (json !== shown) fill(parent, render(value));
    shown = json;
  };
}

let lastId = 0;
export const uniqueId = () => `id-${++lastId}`;
