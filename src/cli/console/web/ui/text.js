// Shows users' text so that it can neither hide anything nor reorder its surroundings.

import { hex, toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { editableJson, isJson } from "../lib/editable.js";
import { size } from "../lib/format.js";

/** @import { Bytes } from "../lib/bytes.js" */

const INVISIBLE = /([\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}\u200b\u2060\ufeff]+)/u;
const INVISIBLE_IN_BLOCK = new RegExp(INVISIBLE.source.replace("\\p{Cc}", "\\0-\\x08\\x0b-\\x1f\\x7f-\\x9f"), "u");
/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const LENGTH_MAX = 20_000;

/** @param {string} character */
const escapeCharacter = (character) => ESCAPES[character] ?? `\\u{${character.charCodeAt(0).toString(16)}}`;

/**
 * @param {string} text
 * @param {RegExp} pattern Captures what must be escaped.
 * @param {(character: string) => string} escape
 */
function escaped(text, pattern, escape, lengthMax = LENGTH_MAX) {
  const parts = text.slice(0, lengthMax).split(pattern);
  const cut = text.length > lengthMax && h("span", "escape", `… ${text.length - lengthMax} more characters`);
  const shown = parts.map((part, index) => (index % 2 ? h("span", "escape", part.replace(/[^]/g, escape)) : part));
  return h("bdi", { dir: "ltr" }, shown, cut);
}

/** One line of text. @param {string} text */
export const showText = (text) => escaped(text, INVISIBLE, escapeCharacter);

/** @param {Bytes} bytes */
export function showBytes(bytes) {
  const text = toText(bytes);
  return text === null ? escaped(bytes, /([^ -~]+)/, (byte) => `\\x${hex(byte)}`) : showText(text);
}

/** Text with its line breaks. @param {string} text */
export const showBlock = (text, lengthMax = LENGTH_MAX) =>
  h("pre", "block", escaped(text, INVISIBLE_IN_BLOCK, escapeCharacter, lengthMax));

/** A response or a file. JSON is indented. @param {Bytes} bytes */
export function showBody(bytes, lengthMax = LENGTH_MAX) {
  const text = toText(bytes);
  if (text === null) return h("p", "muted", `${size(bytes.length)} of binary data`);
  return showBlock(isJson(text) ? editableJson(text).shown : text.replaceAll("\r\n", "\n"), lengthMax);
}

/** A name within a sentence. @param {string} text */
export const code = (text) => h("code", {}, showText(text));

/** The API's messages put names in backticks. @param {string} message */
export const showMessage = (message) =>
  message.split(/`([^`]*)`/).map((part, index) => (index % 2 ? code(part) : showText(part)));
