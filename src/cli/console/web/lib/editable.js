// Converts stored text for editing, and back, so that whatever was not edited keeps its bytes.

import { diff } from "./diff.js";

/** @typedef {{shown: string, restore: (edited: string) => string}} Editable */

export const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** Indentation makes deeply nested JSON grow quadratically. */
const DEPTH_MAX = 32;
/** A textarea takes about a second to lay out 50,000 lines. */
export const LINES_MAX = 20_000;

/**
 * A textarea turns every line break into LF, and would let a byte order mark be deleted unseen.
 * @param {string} original
 * @returns {Editable}
 */
export function editableText(original) {
  const mark = original.startsWith("\ufeff") ? "\ufeff" : "";
  /** @type {string[]} */
  const breaks = original.match(/\r\n?|\n/g) ?? [];
  const shown = original.slice(mark.length).replace(/\r\n?/g, "\n");
  /** @param {string} edited */
  function restoreBreaks(edited) {
    if (new Set(breaks).size <= 1) return edited.replaceAll("\n", breaks[0] ?? "\n");
    const lines = edited.split("\n");
    /** @type {string[]} */
    const restored = [];
    /** @type {string[]} */
    let replaced = [];
    let at = 0;
    for (const { kind } of diff(shown.split("\n"), lines)) {
      if (kind === "removed") replaced.push(breaks[at++]);
      else restored.push((kind === "same" ? breaks[at++] : replaced.shift()) ?? breaks[0]);
      if (kind === "same") replaced = [];
    }
    return lines.map((line, index) => (index ? restored[index - 1] : "") + line).join("");
  }
  return { shown, restore: (edited) => mark + restoreBreaks(edited) };
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return true;
  } catch {
    return false;
  }
}

/** True for a media type such as `application/json` or `application/ld+json; charset=utf-8`. @param {string} type */
export const isJsonType = (type) => /^\s*[^\s/;]+\/([^\s;]+\+)?json\s*(;|$)/i.test(type);

/**
 * Indents JSON that is stored on one line, if that can be undone exactly. Only white space changes: numbers and
 * strings are never parsed.
 * @param {string} original
 * @returns {Editable}
 */
export function editableJson(original) {
  const text = editableText(original);
  if (!isJson(original)) return text;
  const tokens = tokenize(text.shown);
  const ending = text.shown.slice(text.shown.trimEnd().length);
  for (const space of ["", " "]) {
    const spaced = (/** @type {string} */ token) => (token === "," || token === ":" ? token + space : token);
    const join = (/** @type {string[]} */ all) => all.map(spaced).join("") + ending;
    if (join(tokens) !== text.shown) continue;
    return {
      shown: indent(tokens) ?? text.shown,
      restore: (edited) => text.restore(isJson(edited) ? join(tokenize(edited)) : edited),
    };
  }
  return text;
}

/** @param {string} json @returns {string[]} */
const tokenize = (json) => json.match(JSON_TOKEN) ?? [];

/** Returns null if the result would be too large. @param {string[]} tokens */
function indent(tokens) {
  let [text, depth, lines] = ["", 0, 1];
  function newLine() {
    lines++;
    return `\n${"  ".repeat(depth)}`;
  }
  for (const token of tokens) {
    const change = Number(token === "{" || token === "[") - Number(token === "}" || token === "]");
    depth += change;
    if (change < 0) text += newLine() + token;
    else if (change > 0 || token === ",") text += token + newLine();
    else text += token === ":" ? ": " : token;
    if (depth > DEPTH_MAX || lines > LINES_MAX) return null;
  }
  return text;
}
