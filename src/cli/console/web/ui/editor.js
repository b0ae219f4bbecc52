// A code editor: a transparent textarea above a highlighted copy of the visible lines.

import { fill, h, uniqueId } from "../lib/dom.js";
import { tokensIn } from "../lib/syntax.js";
import { VERBATIM } from "./controls.js";

/** @import { Language } from "../lib/syntax.js" */

/** As in code.css. */
const LINE_HEIGHT = 20;
const LINES_DRAWN = 120;
const TOKENS_MAX = 3000;

export class Editor {
  #language;
  #gutter = h("div", "editor-numbers");
  #copy = h("pre", "editor-copy");
  #marker = h("div", { class: "editor-marker", hidden: true });
  /** The offset of each line. */
  #starts = [0];
  #errorLine = 0;
  /** Escape lets the next Tab move the focus. */
  #tabLeaves = false;

  /** @param {string} label @param {Language} language @param {string} text */
  constructor(label, language, text) {
    const hint = h("div", { class: "editor-hint", id: uniqueId() }, "Tab indents. Esc, then Tab leaves the editor.");
    this.#language = language;
    this.textarea = h("textarea", { ...VERBATIM, wrap: "off", "aria-label": label, "aria-describedby": hint.id });
    this.element = h(
      "div",
      "editor",
      h("div", { class: "editor-gutter", "aria-hidden": true }, this.#gutter),
      h("div", "editor-text", h("div", { "aria-hidden": true }, this.#marker, this.#copy), this.textarea),
      hint,
    );
    this.textarea.addEventListener("input", () => this.#changed());
    this.textarea.addEventListener("scroll", () => this.#draw());
    this.textarea.addEventListener("keydown", (event) => this.#onKey(event));
    // Someone who arrives by Tab can pass through.
    this.textarea.addEventListener("focus", () => (this.#tabLeaves = true));
    this.textarea.addEventListener("click", () => (this.#tabLeaves = false));
    this.setText(text);
  }

  /** @param {string} text */
  setText(text) {
    this.textarea.value = text;
    this.textarea.setSelectionRange(0, 0);
    this.#changed();
  }

  /** Marks a line, counted from 1, until the next edit; 0 marks none. @param {number} line */
  markError(line) {
    this.#errorLine = Math.min(line, this.#starts.length);
    this.textarea.ariaInvalid = String(line > 0);
    const top = (this.#errorLine - 1) * LINE_HEIGHT - this.textarea.scrollTop;
    const height = this.textarea.clientHeight;
    if (line > 0 && (top < 0 || top > height - 3 * LINE_HEIGHT)) this.textarea.scrollTop += top - height / 2;
    this.#draw();
  }

  /** @param {number} line */
  goTo(line) {
    const start = this.#starts[Math.min(line, this.#starts.length) - 1];
    this.textarea.setSelectionRange(start, start);
    this.textarea.focus();
    this.markError(line);
  }

  #changed() {
    const text = this.textarea.value;
    this.#starts = [0];
    for (let at = text.indexOf("\n"); at >= 0; at = text.indexOf("\n", at + 1)) this.#starts.push(at + 1);
    this.element.style.setProperty("--digits", String(Math.max(2, String(this.#starts.length).length)));
    this.markError(0);
  }

  #draw() {
    const { value, scrollTop, scrollLeft } = this.textarea;
    const first = Math.min(Math.max(0, Math.floor(scrollTop / LINE_HEIGHT) - 1), this.#starts.length - 1);
    const last = Math.min(first + LINES_DRAWN, this.#starts.length);
    const end = this.#starts[last] ?? value.length;
    let at = this.#starts[first];
    const parts = tokensIn(this.#language, value, at, end)
      .slice(0, TOKENS_MAX)
      .flatMap((token) => {
        const before = value.slice(at, token.start);
        at = token.end;
        return [before, h("span", `token-${token.kind}`, value.slice(token.start, token.end))];
      });
    fill(this.#copy, parts, value.slice(at, end));
    const numbers = Array.from({ length: last - first }, (_, index) => first + index + 1);
    fill(
      this.#gutter,
      numbers.map((line) => h("div", line === this.#errorLine ? "error-line" : "", line)),
    );
    const top = first * LINE_HEIGHT - scrollTop;
    this.#copy.style.translate = `${-scrollLeft}px ${top}px`;
    this.#gutter.style.translate = `0 ${top}px`;
    this.#marker.style.translate = `0 ${(this.#errorLine - 1) * LINE_HEIGHT - scrollTop}px`;
    this.#marker.hidden = this.#errorLine === 0;
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const leaves = this.#tabLeaves;
    this.#tabLeaves = event.key === "Escape";
    if (event.shiftKey || event.ctrlKey || event.metaKey || event.altKey || event.isComposing) return;
    const { value, selectionStart, selectionEnd } = this.textarea;
    if (event.key === "Enter") {
      const before = value.slice(0, selectionStart);
      this.#insert(event, `\n${/^[ \t]*/.exec(before.slice(before.lastIndexOf("\n") + 1))?.[0]}`);
    } else if (event.key === "Tab" && !leaves && selectionStart === selectionEnd) {
      this.#insert(event, /^\t/m.test(value) ? "\t" : "  ");
    }
  }

  /** @param {KeyboardEvent} event @param {string} text */
  #insert(event, text) {
    // Deprecated, but the only way to insert text that keeps the undo history.
    if (document.execCommand("insertText", false, text)) event.preventDefault();
  }
}
