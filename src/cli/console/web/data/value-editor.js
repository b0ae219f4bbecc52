// Shows a value as text, JSON, hex or an image. The first two can be edited.

import { fromText, hex, toText } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { LINES_MAX, editableJson, editableText, isJson } from "../lib/editable.js";
import { number } from "../lib/format.js";
import { VERBATIM, button, tabs } from "../ui/controls.js";
import { Editor } from "../ui/editor.js";
import { empty, notice } from "../ui/feedback.js";
import { pageButtons } from "../ui/layout.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Editable } from "../lib/editable.js" */

const HEX_PAGE = 4096;
const PREVIEW_LINES = 500;
const HIGHLIGHT_LENGTH_MAX = 400_000;
const SIGNATURES = { "image/png": "\x89PNG", "image/jpeg": "\xff\xd8\xff", "image/gif": "GIF8" };

export class ValueEditor {
  element = h("div", "value");
  #tabs = tabs("View", ["Text", "JSON", "Hex", "Image"], this.element, (view) => this.#show(view));
  tabs = this.#tabs.element;
  view = "";
  #bytes = "";
  #type = "";
  /** @type {{textarea: HTMLTextAreaElement, editable: Editable} | undefined} */
  #editing;
  #isReadOnly;
  #onView;

  /** @param {boolean} isReadOnly @param {() => void} onView Called after a change of the view. */
  constructor(isReadOnly, onView) {
    this.#onView = onView;
    this.#isReadOnly = isReadOnly;
  }

  /** @param {Bytes} bytes @param {string} type @param {string} [view] By default, the one that suits the value. */
  set(bytes, type, view) {
    this.#bytes = bytes;
    this.#type = type;
    this.#editing = undefined;
    this.#tabs.show(view || suitableView(bytes, type));
  }

  /** The value with any edits. */
  get bytes() {
    if (!this.#editing) return this.#bytes;
    const { textarea, editable } = this.#editing;
    return textarea.value === editable.shown ? this.#bytes : fromText(editable.restore(textarea.value));
  }

  /** @param {string} view */
  #show(view) {
    this.view = view;
    this.#bytes = this.bytes;
    this.#editing = undefined;
    if (view === "Hex") fill(this.element, hexView(this.#bytes));
    else if (view === "Image") fill(this.element, imageView(this.#bytes, this.#type));
    else fill(this.element, this.#textView(view === "JSON"));
    this.#onView();
  }

  /** @param {boolean} asJson */
  #textView(asJson) {
    const text = toText(this.#bytes);
    if (text === null) return empty("file", "Not text", "This value is not UTF-8. View it as hex, or upload another.");
    const editable = asJson ? editableJson(text) : editableText(text);
    const edit = () => this.#edit(editable, asJson && editable.shown.length < HIGHLIGHT_LENGTH_MAX);
    const lines = editable.shown.split("\n", LINES_MAX + 1);
    if (lines.length <= LINES_MAX) return edit();
    const message = `This is the start of more than ${number(LINES_MAX)} lines. An editor would be slow.`;
    return [
      h(
        "div",
        "pad",
        notice(
          "info",
          message,
          button(this.#isReadOnly ? "Show all" : "Edit anyway", () => fill(this.element, edit())),
        ),
      ),
      scrollingText("Start of the value", lines.slice(0, PREVIEW_LINES).join("\n")),
    ];
  }

  /** @param {Editable} editable @param {boolean} highlight */
  #edit(editable, highlight) {
    const editor = highlight ? new Editor("Value", "json", editable.shown) : undefined;
    const plain = { ...VERBATIM, "aria-label": "Value", placeholder: "Empty value" };
    const textarea = editor?.textarea ?? h("textarea", plain, editable.shown);
    textarea.readOnly = this.#isReadOnly;
    this.#editing = { textarea, editable };
    return editor?.element ?? textarea;
  }
}

/** @param {string} label @param {string} [text] */
const scrollingText = (label, text) =>
  h("pre", { class: "scroll", tabindex: 0, role: "group", "aria-label": label }, text);

/** @param {Bytes} bytes @param {string} type */
function imageType(bytes, type) {
  const declared = /^image\/[\w.+-]+/.exec(type)?.[0];
  return declared ?? Object.entries(SIGNATURES).find(([, signature]) => bytes.startsWith(signature))?.[0];
}

/** @param {Bytes} bytes @param {string} type */
function suitableView(bytes, type) {
  if (imageType(bytes, type)) return "Image";
  const text = toText(bytes);
  if (text === null) return "Hex";
  return /^\s*[[{]/.test(text) && isJson(text) ? "JSON" : "Text";
}

/** @param {Bytes} bytes @param {string} type */
function imageView(bytes, type) {
  // Opened in a tab, an SVG could run scripts. A data URL has no origin, whereas a blob would have the console's.
  const src = `data:${imageType(bytes, type) ?? "application/octet-stream"};base64,${btoa(bytes)}`;
  const onerror = () => frame.replaceWith(empty("file", "Not an image", "The browser cannot show this value as one."));
  const frame = h("div", "picture", h("img", { src, alt: "The value", onerror }));
  return frame;
}

/** @param {Bytes} bytes */
function hexView(bytes) {
  const dump = scrollingText("Hex dump");
  const range = h("span", "grow hint");
  const pager = pageButtons(
    () => show(start - HEX_PAGE),
    () => show(start + HEX_PAGE),
  );
  pager.element.prepend(range);
  let start = 0;
  /** @param {number} first */
  function show(first) {
    start = first;
    const page = bytes.slice(start, start + HEX_PAGE);
    fill(dump, (page.match(/[^]{1,16}/g) ?? []).map((line, index) => hexLine(start + index * 16, line)).join("\n"));
    fill(range, `Bytes ${number(start)} to ${number(start + page.length - 1)}`);
    pager.update(start > 0, start + HEX_PAGE < bytes.length);
  }
  show(0);
  return [dump, pager.element];
}

/** @param {number} offset @param {Bytes} line */
function hexLine(offset, line) {
  const digits = [...line].map(hex).join(" ").padEnd(47);
  return `${offset.toString(16).padStart(6, "0")}  ${digits}  ${line.replace(/[^ -~]/g, ".")}`;
}
